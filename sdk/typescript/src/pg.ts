/** node-postgres: a pool whose transactions join. */

import pg from "pg";
import { outside, Scope } from "./scope.ts";
import { checkOwner, checkParticipant, type Dialect, Lease } from "./sql/lease.ts";
import { type Message, sendArguments } from "./sql/message.ts";
import { type Context, formatContext } from "./wire.ts";

export interface PoolConfig extends pg.PoolConfig {
  /** The name of this database's agent. */
  participant: string;
}

type Callback = (error: unknown, result?: unknown) => void;
type ConnectCallback = (error: Error | undefined, client: pg.PoolClient | undefined, done: () => void) => void;
type Query = string | { text?: string; values?: unknown; submit?: unknown; callback?: Callback };
type Send = (...args: unknown[]) => Promise<pg.QueryResult>;

/** The classes of SQLSTATE with which the prepare itself fails. */
const PREPARE_ERRORS = /^(08|0A|25|34|40|5)/;

/** By client: the driver's own `query`, and the lease while a scope has the client. */
const originals = new WeakMap<pg.PoolClient, Send>();
const leases = new WeakMap<pg.PoolClient, Lease>();

/**
 * A `pg.Pool`. Within a transaction of Unanimo, its SQL transactions join that one, and it refuses all other writes.
 */
export class Pool extends pg.Pool {
  readonly participant: string;

  constructor({ participant, ...config }: PoolConfig) {
    super(config);
    this.participant = checkParticipant(participant);
  }

  override connect(): Promise<pg.PoolClient>;
  override connect(callback: ConnectCallback): void;
  override connect(callback?: ConnectCallback): Promise<pg.PoolClient> | undefined {
    const scope = Scope.current();
    // The events of a new socket would otherwise run in this scope for as long as the connection lives.
    const checkout = outside(() => super.connect()).then((client) => {
      if (!originals.has(client)) intercept(client, this.participant);
      if (scope) lend(client, scope, this.participant);
      return client;
    });
    if (!callback) return scope?.track(this.participant, checkout) ?? checkout;
    const called = checkout.then(
      (client) => callback(undefined, client, client.release),
      (error: Error) => callback(error, undefined, () => {}),
    );
    void scope?.track(this.participant, called);
    return undefined;
  }

  /** Runs `work` between `begin` and `commit`, and rolls back if it throws. */
  async transaction<T>(work: (client: pg.PoolClient) => Promise<T>): Promise<T> {
    const client = await this.connect();
    // A client that is checked out and has no listener ends the process when its connection breaks.
    const ignore = () => {};
    client.on("error", ignore);
    let broken = false;
    try {
      await client.query("begin");
      const result = await work(client);
      await client.query("commit");
      return result;
    } catch (error) {
      await client.query("rollback").catch(() => {
        broken = true;
      });
      throw error;
    } finally {
      client.release(broken);
      client.off("error", ignore);
    }
  }
}

/** Writes a message into the outbox, in the client's transaction. */
export async function send(client: pg.ClientBase, message: Message): Promise<void> {
  await client.query("select unanimo_send($1, $2, $3, $4)", sendArguments(message));
}

/** Replaces `query` on the client itself, because ORMs recognise a connection by its identity. */
function intercept(client: pg.PoolClient, participant: string): void {
  const query = client.query.bind(client) as Send;
  originals.set(client, query);
  client.query = ((...args: [Query, ...unknown[]]) => {
    const lease = leases.get(client);
    if (lease) return queryThrough(lease, query, ...args);
    checkOwner(undefined, participant);
    return query(...args);
  }) as typeof client.query;
}

function queryThrough(lease: Lease, send: Send, query: Query, ...rest: unknown[]): Promise<unknown> | undefined {
  const { text, submit, callback: own } = typeof query === "string" ? { text: query } : query;
  if (submit) throw lease.error("cursors and streams cannot run within a transaction of Unanimo: use plain queries");
  // A named statement without its text could be anything, such as a commit.
  if (text === undefined) throw lease.error("a query within a transaction of Unanimo needs its text");
  const config = { ...(typeof query === "object" && query), text, callback: undefined };
  const values = rest.find(Array.isArray) ?? (typeof query === "object" ? query.values : undefined);
  const result = lease.run(text, () => send(config, values));
  const callback = (rest.find((argument) => typeof argument === "function") as Callback | undefined) ?? own;
  if (!callback) return result;
  result.then((value) => callback(null, value), callback);
  return undefined;
}

function lend(client: pg.PoolClient, scope: Scope, participant: string): void {
  const dialect = new Postgres(originals.get(client) as Send, () => void client.end());
  const lease = new Lease(scope, participant, dialect);
  const { release } = client;
  leases.set(client, lease);
  client.release = (error) => {
    // The lease may still have to roll back, and nobody else listens until the pool has the client again.
    const discard = () => dialect.discard();
    client.on("error", discard);
    lease
      .release(() => {
        leases.delete(client);
        release(error || dialect.broken);
      })
      .finally(() => client.off("error", discard));
  };
}

class Postgres implements Dialect {
  readonly syntax = "postgres";
  readonly joinsAfterBegin = true;
  broken = false;
  readonly execute: Send;
  readonly #close: () => void;
  #name = "";

  constructor(execute: Send, close: () => void) {
    this.execute = execute;
    this.#close = close;
  }

  async beginReading(): Promise<void> {
    await this.execute("begin read only");
  }

  async endReading(): Promise<void> {
    await this.execute("commit");
  }

  async join(context: Context, participant: string): Promise<void> {
    const values = [formatContext(context), participant];
    const { rows } = await this.execute("select unanimo_join($1, $2) as name", values);
    this.#name = rows[0].name;
  }

  async prepare(): Promise<string> {
    await this.execute(`close unanimo_guard; prepare transaction ${pg.escapeLiteral(this.#name)}`);
    return this.#name.slice(this.#name.lastIndexOf("/") + 1);
  }

  async giveUp(): Promise<void> {
    await this.execute("rollback");
  }

  discard(): void {
    this.broken = true;
    this.#close();
  }

  diagnose(error: unknown) {
    switch ((error as Partial<pg.DatabaseError> | undefined)?.code) {
      case "55P03":
      case "40P01":
      case "40001":
        return "busy";
      case "25006":
        return "read only";
      case "2D000":
        return "ending";
      case "42883":
        return "no routines";
      case "0A000":
        return "not preparable";
      default:
        return undefined;
    }
  }

  deferredCheck(error: unknown): string | undefined {
    return error instanceof pg.DatabaseError && !PREPARE_ERRORS.test(error.code ?? "") ? error.code : undefined;
  }

  emptyResult(command: string): pg.QueryResult {
    return { command, rowCount: null, oid: 0, rows: [], fields: [] };
  }
}
