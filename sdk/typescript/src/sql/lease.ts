/**
 * A connection from its checkout to its release, if it was checked out within a scope.
 *
 * Every statement of the application or its ORM passes `Lease.run`. A `begin` joins the scope's transaction, and a
 * `commit` becomes a prepare, so an ORM's own transactions need no adapter. Any other statement runs in a read-only SQL
 * transaction, so that the server refuses a write that would commit locally.
 */

import { describe, JoinError, UsageError } from "../errors.ts";
import { type OpenBranch, outside, Scope } from "../scope.ts";
import type { Context } from "../wire.ts";
import { classify, type Statement, type Syntax } from "./statement.ts";

/** The part of the contract that differs between databases. An instance serves one lease. */
export interface Dialect {
  readonly syntax: Syntax;
  /** Whether a joined or read-only transaction begins as any other. Otherwise `join` or `beginReading` begins it. */
  readonly joinsAfterBegin: boolean;
  /** Runs one of the SDK's own statements. */
  execute(text: string): Promise<unknown>;
  /** Begins a read-only transaction that no statement of the kind `other` can leave. */
  beginReading(): Promise<void>;
  endReading(): Promise<void>;
  join(context: Context, participant: string): Promise<void>;
  /** Returns the ticket. */
  prepare(): Promise<string>;
  /** Rolls back after `join`, even one that has failed. */
  giveUp(): Promise<void>;
  /** Closes the connection, whose state is unknown. */
  discard(): void;
  diagnose(error: unknown): "busy" | "read only" | "ending" | "no routines" | "not preparable" | undefined;
  /** The code of a prepare's error, if a deferred constraint or trigger has raised it. Its text may quote rows. */
  deferredCheck?(error: unknown): string | undefined;
  /** What the driver would return for a statement that the lease has replaced. */
  emptyResult(command: string): unknown;
}

type State =
  | "idle"
  /** The application's read-only transaction, which needs no ticket. */
  | "reading"
  /** Begun, but not joined before the first query, because `set transaction` has to come first. */
  | "begun"
  | "joined"
  /** Rolled back by the lease, which the application has yet to acknowledge with its own `rollback`. */
  | "doomed"
  | "released";

const REMEDIES = {
  "no routines": "no agent has ever served this database: start one with `unanimo agent`",
  "not preparable": "a joined transaction cannot use NOTIFY, LISTEN, temporary tables or holdable cursors",
};

export function checkParticipant(name: string): string {
  if (typeof name === "string" && /^[\w.-]+$/.test(name)) return name;
  throw new UsageError("the pool has no participant, or a malformed one: use the name of this database's agent");
}

/** A connection that was checked out without a scope may be in a local transaction, so no scope can use it. */
export function checkOwner(owner: Scope | undefined, participant: string): void {
  const current = Scope.current();
  if (!current || current === owner) return;
  const text = `this connection of ${participant} was released, or checked out before the transaction: take one from the pool`;
  throw current.error({ cause: "failed", participant, text });
}

export class Lease implements OpenBranch {
  readonly participant: string;
  readonly #scope: Scope;
  readonly #dialect: Dialect;
  #state: State = "idle";
  #queue: Promise<unknown> = Promise.resolve();

  constructor(scope: Scope, participant: string, dialect: Dialect) {
    this.participant = participant;
    this.#scope = scope;
    this.#dialect = dialect;
  }

  /** Runs the application's statement `text`, which `send` passes to the driver. */
  async run(text: string, send: () => Promise<unknown>): Promise<unknown> {
    checkOwner(this.#scope, this.participant);
    const step = this.#enqueue(() => this.#step(classify(text, this.#dialect.syntax), send));
    return this.#scope.track(this.participant, step);
  }

  /** Dooms the transaction, and returns the error to throw. */
  error(text: string, options?: ErrorOptions): JoinError {
    return this.#scope.error({ cause: "failed", participant: this.participant, text }, options);
  }

  abandon(): void {
    void this.#enqueue(() => this.#doom());
  }

  /** Calls `release` once the connection is outside of any SQL transaction. */
  release(release: () => void): Promise<void> {
    return this.#enqueue(async () => {
      if (this.#state === "released") return;
      if (this.#state === "reading") await this.#reset(() => this.#dialect.endReading());
      if (await this.#doom()) this.error("a connection was released in a joined transaction: commit first");
      this.#state = "released";
      release();
    });
  }

  /** One statement of the application may need several of the SDK, and no other may come between them. */
  #enqueue<T>(step: () => Promise<T>): Promise<T> {
    // A release may make the pool open a socket, whose events must not inherit the scope.
    const result = this.#queue.then(() => outside(step));
    this.#queue = result.catch(() => undefined);
    return result;
  }

  async #step(statement: Statement, send: () => Promise<unknown>): Promise<unknown> {
    if (statement.kind === "forbidden") {
      throw this.error("Unanimo controls this transaction: send only begin, commit and rollback, each on its own");
    }
    switch (this.#state) {
      case "idle":
        return this.#whileIdle(statement, send);
      case "reading":
        return this.#whileReading(statement, send);
      case "begun":
      case "joined":
        return this.#whileOpen(statement, send);
      case "doomed":
        if (statement.kind !== "rollback") {
          throw new JoinError(
            "this SQL transaction was rolled back, after an error or at the reply: end it with rollback",
          );
        }
        this.#state = "idle";
        return this.#dialect.emptyResult("ROLLBACK");
      case "released":
        throw this.error("the connection was released: await all statements before the end of their transaction");
    }
  }

  async #whileIdle(statement: Statement, send: () => Promise<unknown>): Promise<unknown> {
    switch (statement.kind) {
      case "begin":
        return statement.readOnly ? this.#beginReading(send) : this.#begin(send);
      case "commit":
      case "rollback":
        return this.#dialect.emptyResult(statement.kind.toUpperCase());
      case "characteristics":
        return send();
      default:
        return this.#read(send);
    }
  }

  async #read(send: () => Promise<unknown>): Promise<unknown> {
    await this.#dialect.beginReading();
    try {
      return await this.#watch(send);
    } finally {
      await this.#reset(() => this.#dialect.endReading());
    }
  }

  async #beginReading(send: () => Promise<unknown>): Promise<unknown> {
    const result = this.#dialect.joinsAfterBegin
      ? await send()
      : await this.#dialect.beginReading().then(() => this.#dialect.emptyResult("BEGIN"));
    this.#state = "reading";
    return result;
  }

  async #begin(send: () => Promise<unknown>): Promise<unknown> {
    // An ORM may leak its connection if `begin` throws, so the join's errors come with the first query.
    const result = this.#dialect.joinsAfterBegin ? await send() : this.#dialect.emptyResult("BEGIN");
    this.#state = "begun";
    this.#scope.openBranch(this);
    return result;
  }

  async #whileReading(statement: Statement, send: () => Promise<unknown>): Promise<unknown> {
    if (statement.kind === "begin" || (statement.kind === "characteristics" && statement.readOnly === false)) {
      throw this.error("a read-only transaction cannot join: end it, and begin one that may write");
    }
    if (statement.kind !== "commit" && statement.kind !== "rollback") return this.#watch(send);
    this.#state = "idle";
    if (this.#dialect.joinsAfterBegin) return this.#watch(send);
    await this.#reset(() => this.#dialect.endReading());
    return this.#dialect.emptyResult(statement.kind.toUpperCase());
  }

  async #whileOpen(statement: Statement, send: () => Promise<unknown>): Promise<unknown> {
    switch (statement.kind) {
      case "begin":
        throw this.error("this connection is in a joined transaction already: use a savepoint");
      case "rollback":
        this.#scope.fail({ cause: "", text: `${this.participant} has rolled back its part` });
        await this.#doom();
        this.#state = "idle";
        return this.#dialect.emptyResult("ROLLBACK");
      case "commit":
        await this.#join();
        await this.#prepare();
        return this.#dialect.emptyResult("COMMIT");
      case "characteristics":
        if (this.#state !== "begun" || !statement.readOnly || !this.#dialect.joinsAfterBegin) return send();
        return this.#beginReading(send).finally(() => this.#scope.openBranches.delete(this));
      default:
        await this.#join();
        return this.#watch(send);
    }
  }

  async #join(): Promise<void> {
    if (this.#state === "joined") return;
    await this.#attempt("join", () => {
      const context = this.#scope.admit();
      this.#state = "joined";
      return this.#dialect.join(context, this.participant);
    });
  }

  async #prepare(): Promise<void> {
    await this.#attempt("prepare", async () => {
      this.#scope.admit();
      const ticket = await this.#dialect.prepare();
      this.#state = "idle";
      this.#scope.openBranches.delete(this);
      // If the reply has left meanwhile, no commit names the ticket, and an agent voids it.
      if (this.#scope.closed) this.#scope.admit();
      this.#scope.addTicket(this.participant, ticket);
    });
  }

  async #attempt(verb: string, action: () => Promise<void>): Promise<void> {
    try {
      await action();
    } catch (cause) {
      const error = cause instanceof JoinError ? cause : this.#explain(verb, cause);
      await this.#doom();
      throw error;
    }
  }

  #explain(verb: string, cause: unknown): JoinError {
    const { participant } = this;
    const diagnosis = this.#dialect.diagnose(cause);
    const remedy = diagnosis === "no routines" || diagnosis === "not preparable" ? `${REMEDIES[diagnosis]}: ` : "";
    const code = verb === "prepare" && this.#dialect.deferredCheck?.(cause);
    const detail = code ? `a deferred constraint or trigger has failed with ${code}` : describe(cause);
    const text = `${participant} could not ${verb}: ${remedy}${detail}`;
    return this.#scope.error({ cause: diagnosis === "busy" ? "busy" : "failed", participant, text }, { cause });
  }

  /** Records the errors that have to abort the transaction even if the application ignores them. */
  async #watch(send: () => Promise<unknown>): Promise<unknown> {
    try {
      return await send();
    } catch (cause) {
      const { participant } = this;
      const diagnosis = this.#dialect.diagnose(cause);
      if ((diagnosis === "read only" || diagnosis === "ending") && this.#state !== "joined") {
        const text = `a write to ${participant} outside of a joined transaction was refused: put it into a transaction`;
        throw this.error(text, { cause });
      }
      if (diagnosis === "ending") {
        // The server carries on, so it would prepare what the application believes to have ended.
        const text = `a statement would have ended the joined transaction of ${participant}: run no DDL in it, and no procedure that commits or rolls back`;
        throw this.error(text, { cause });
      }
      if (diagnosis === "busy") this.#scope.fail({ cause: "busy", participant, text: describe(cause) });
      throw cause;
    }
  }

  /** Rolls back the open transaction, and returns whether there was one. */
  async #doom(): Promise<boolean> {
    const state = this.#state;
    if (state !== "begun" && state !== "joined") return false;
    this.#state = "doomed";
    if (state === "joined") await this.#reset(() => this.#dialect.giveUp());
    else if (this.#dialect.joinsAfterBegin) await this.#reset(() => this.#dialect.execute("rollback"));
    this.#scope.openBranches.delete(this);
    return true;
  }

  async #reset(action: () => Promise<unknown>): Promise<void> {
    await action().catch(() => this.#dialect.discard());
  }
}
