/** mysql2, for MySQL and MariaDB: a pool whose transactions join. */

import { randomBytes } from "node:crypto";
import mysql from "mysql2/promise";
import { UsageError } from "./errors.ts";
import { outside, Scope } from "./scope.ts";
import { checkOwner, checkParticipant, type Dialect, Lease } from "./sql/lease.ts";
import { type Message, sendArguments } from "./sql/message.ts";
import { type Context, formatContext } from "./wire.ts";

export interface PoolOptions extends mysql.PoolOptions {
  /** The name of this database's agent. */
  participant: string;
}

export interface Pool extends mysql.Pool {
  readonly participant: string;
  /** Runs `work` between `begin` and `commit`, and rolls back if it throws. */
  transaction<T>(work: (connection: mysql.PoolConnection) => Promise<T>): Promise<T>;
}

type Query = string | { sql: string };
type Runner = (text: string, send: () => Promise<unknown>) => Promise<unknown>;

const XA_FORMAT = 30062;

/**
 * Creates a pool of `mysql2/promise`. Within a transaction of Unanimo, its SQL transactions join that one, and it
 * refuses all other writes.
 */
export function createPool({ participant, ...options }: PoolOptions): Pool {
  checkParticipant(participant);
  // The driver's own error has the whole URL, with its password.
  if (options.uri && !URL.canParse(options.uri)) {
    throw new UsageError("the uri is malformed: write mysql://USER:PASSWORD@HOST:PORT/DATABASE, percent-encoded");
  }
  const pool = mysql.createPool(options);

  async function getConnection(): Promise<mysql.PoolConnection> {
    const scope = Scope.current();
    // The events of a new socket would otherwise run in this scope for as long as the connection lives.
    const checkout = outside(() => pool.getConnection());
    if (!scope) return local(await checkout, participant);
    return leased(await scope.track(participant, checkout), scope, participant);
  }

  async function borrow<T>(work: (connection: mysql.PoolConnection) => Promise<T>): Promise<T> {
    const connection = await getConnection();
    try {
      return await work(connection);
    } finally {
      connection.release();
    }
  }

  const single =
    (method: "query" | "execute") =>
    (...args: unknown[]) => {
      const scope = Scope.current();
      if (!scope) return Reflect.apply(pool[method], pool, args);
      const result = borrow((connection) => Reflect.apply(connection[method], connection, args));
      return scope.track(participant, result);
    };

  const transaction: Pool["transaction"] = (work) =>
    borrow(async (connection) => {
      await connection.beginTransaction();
      try {
        const result = await work(connection);
        await connection.commit();
        return result;
      } catch (error) {
        await connection.rollback().catch(() => connection.destroy());
        throw error;
      }
    });

  const methods = { participant, getConnection, transaction, query: single("query"), execute: single("execute") };
  return facade(pool, methods) as Pool;
}

/** Writes a message into the outbox, in the connection's transaction. */
export async function send(connection: mysql.Connection, message: Message): Promise<void> {
  await connection.execute("call unanimo_send(?, ?, ?, ?)", sendArguments(message));
}

/**
 * Returns `target` with some methods replaced. The target stays as it is, because a pool hands it to others later,
 * while the holder of a facade may keep it for too long.
 */
function facade<T extends object>(target: T, methods: Record<PropertyKey, unknown>): T {
  return new Proxy(target, {
    get(_, name) {
      if (Object.hasOwn(methods, name)) return methods[name];
      const value: unknown = Reflect.get(target, name);
      return typeof value === "function" && name !== "constructor" ? value.bind(target) : value;
    },
  });
}

/** Replaces every method that sends a statement by one that goes through `run`. */
function intercept(connection: mysql.PoolConnection, run: Runner) {
  const textOf = (query: Query) => (typeof query === "string" ? query : query.sql);
  const through =
    (method: "query" | "execute") =>
    (query: Query, ...rest: unknown[]) =>
      run(textOf(query), () => Reflect.apply(connection[method], connection, [query, ...rest]));
  return {
    query: through("query"),
    execute: through("execute"),
    beginTransaction: async () => void (await run("begin", () => connection.beginTransaction())),
    commit: async () => void (await run("commit", () => connection.commit())),
    rollback: async () => void (await run("rollback", () => connection.rollback())),
    async prepare(query: Query) {
      const statement = await connection.prepare(query as string);
      const execute = (...args: unknown[]) =>
        run(textOf(query), () => Reflect.apply(statement.execute, statement, args));
      return facade(statement, { execute });
    },
  };
}

function local(connection: mysql.PoolConnection, participant: string): mysql.PoolConnection {
  const run: Runner = async (_, send) => {
    checkOwner(undefined, participant);
    return send();
  };
  return facade(connection, intercept(connection, run));
}

function leased(connection: mysql.PoolConnection, scope: Scope, participant: string): mysql.PoolConnection {
  const dialect = new Xa(connection);
  const lease = new Lease(scope, participant, dialect);
  const run: Runner = (text, send) =>
    lease.run(text, () => {
      if (!dialect.closed) return send();
      throw lease.error("this connection has ended with its joined transaction: take another one from the pool");
    });
  const release = () => lease.release(() => connection.release());
  const refuseReset = async () => {
    throw lease.error("a connection cannot be reset within a transaction of Unanimo: release it instead");
  };
  return facade(connection, {
    ...intercept(connection, run),
    release: () => void release(),
    [Symbol.asyncDispose]: release,
    reset: refuseReset,
    changeUser: refuseReset,
  });
}

class Xa implements Dialect {
  readonly syntax = "mysql";
  readonly joinsAfterBegin = false;
  closed = false;
  readonly #connection: mysql.PoolConnection;
  #ticket = "";
  #xid = "";

  constructor(connection: mysql.PoolConnection) {
    this.#connection = connection;
  }

  async execute(text: string): Promise<unknown> {
    // On a closed connection the lease's next statement fails, with a better text than the driver's.
    return this.closed ? undefined : this.#connection.query(text);
  }

  /** DDL and procedures can leave an ordinary read-only transaction, but not an XA transaction. */
  async beginReading(): Promise<void> {
    this.#xid = `'${randomBytes(16).toString("hex")}'`;
    await this.execute("set transaction read only");
    await this.execute(`xa start ${this.#xid}`);
  }

  endReading(): Promise<void> {
    return this.#rollBack();
  }

  async join(context: Context, participant: string): Promise<void> {
    if (this.closed) throw new Error("this connection has ended with its last transaction: take another one");
    this.#ticket = `${context.transaction}.${randomBytes(6).toString("hex")}.${context.remainingMs}`;
    this.#xid = mysql.format("?, ?, ?", [this.#ticket, `${context.cluster}/${participant}`, XA_FORMAT]);
    await this.execute(`xa start ${this.#xid}`);
    await this.execute(mysql.format("call unanimo_join(?, ?, ?)", [formatContext(context), participant, this.#ticket]));
  }

  async prepare(): Promise<string> {
    await this.execute(`xa end ${this.#xid}`);
    await this.execute(`xa prepare ${this.#xid}`);
    // MariaDB keeps the branch on its connection, where no agent can finish it. A reset would roll it back.
    await this.#leave("commit").catch(() => this.discard());
    return this.#ticket;
  }

  async giveUp(): Promise<void> {
    await this.#rollBack();
    await this.#leave("rollback");
  }

  discard(): void {
    this.closed = true;
    this.#connection.destroy();
  }

  diagnose(error: unknown) {
    switch ((error as { errno?: number } | undefined)?.errno) {
      case 1205:
      case 1213:
      case 1020:
        return "busy";
      case 1792:
        return "read only";
      case 1399:
        return "ending";
      case 1305:
        return "no routines";
      default:
        return undefined;
    }
  }

  emptyResult(): unknown {
    return [{ affectedRows: 0, insertId: 0, fieldCount: 0, info: "", warningStatus: 0, changedRows: 0 }, undefined];
  }

  async #rollBack(): Promise<void> {
    // After a deadlock, or a prepare that has failed, the branch has ended already.
    await this.execute(`xa end ${this.#xid}`).catch(() => undefined);
    await this.execute(`xa rollback ${this.#xid}`);
  }

  async #leave(ending: string): Promise<void> {
    await this.execute("call unanimo_leave()");
    await this.execute(ending);
  }
}
