/**
 * What one process does within a transaction: a handler while it serves a call, or an initiator during an attempt.
 *
 * A scope collects tickets, calls and the failure, until the middleware or the client closes it and reports them.
 * It follows the code through `AsyncLocalStorage`, so promises and timers that the code starts belong to it, too.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { JoinError, Refusal } from "./errors.ts";
import { stringify } from "./json.ts";
import { CALL, CONTEXT, type Context, type Failure, formatContext, MAX_DEPTH, PATH } from "./wire.ts";

/** An HTTP call. Its status is 0 until the whole reply is there. */
export interface Call {
  kind: "call";
  number: string;
  status: number;
  branch: string | null;
}

/** A prepared SQL transaction. */
export interface Ticket {
  kind: "ticket";
  /** That of the call which it is reported under. */
  number: string;
  participant: string;
  ticket: string;
}

/** An SQL transaction that is neither prepared nor rolled back. */
export interface OpenBranch {
  readonly participant: string;
  abandon(): void;
}

/** The call that a handler serves. */
export interface Caller {
  number: string;
  path: string | undefined;
}

const storage = new AsyncLocalStorage<Scope | undefined>();

export class Scope {
  readonly steps: (Call | Ticket)[] = [];
  readonly openBranches = new Set<OpenBranch>();
  onlyReads = false;
  readonly #pending = new Set<{ participant: string }>();
  readonly #context: Context;
  readonly #caller: Caller | undefined;
  readonly #expiry: number;
  #numbers = 0;
  #participant: string | undefined;
  #failure: Failure | undefined;
  #closed = false;

  constructor(context: Context, caller?: Caller) {
    this.#context = context;
    this.#caller = caller;
    this.#expiry = performance.now() + context.remainingMs;
  }

  static current(): Scope | undefined {
    return storage.getStore();
  }

  /** The context, with the time that remains. */
  get context(): Context {
    return { ...this.#context, remainingMs: Math.max(0, Math.floor(this.#expiry - performance.now())) };
  }

  get failure(): Failure | undefined {
    return this.#failure;
  }

  get closed(): boolean {
    return this.#closed;
  }

  run<T>(work: () => T): T {
    return storage.run(this, work);
  }

  /** Dooms the transaction. The first failure with a cause counts, because later ones tend to follow from it. */
  fail(failure: Failure): void {
    if (this.#closed) return;
    if (!this.#failure || (!this.#failure.cause && failure.cause)) this.#failure = failure;
  }

  /** Dooms the transaction, and returns the error to throw. */
  error(failure: Failure, options?: ErrorOptions): JoinError {
    this.fail(failure);
    return new JoinError(failure.text, options);
  }

  refuse(value: string | undefined, text: string): void {
    this.fail({ cause: "refused", participant: this.#participant, text, value });
  }

  /** Returns the context for a join or a call, or throws if it is too late for one. */
  admit(): Context {
    const context = this.context;
    if (this.#closed) {
      throw new JoinError(
        `this process has finished its part of transaction ${context.transaction}: ` +
          "await all work before the reply, or run it in outside()",
      );
    }
    if (context.remainingMs === 0) {
      const text = `the deadline of transaction ${context.transaction} has passed: give it a timeout that covers all calls`;
      throw this.error({ cause: "deadline", text });
    }
    return context;
  }

  openBranch(branch: OpenBranch): void {
    this.#participant = branch.participant;
    this.openBranches.add(branch);
  }

  /** Counts a checkout or a statement as pending. It may be a write, whose refusal would come too late for the reply. */
  track<T>(participant: string, work: Promise<T>): Promise<T> {
    const entry = { participant };
    this.#pending.add(entry);
    return work.finally(() => this.#pending.delete(entry));
  }

  addTicket(participant: string, ticket: string): void {
    this.steps.push({ kind: "ticket", number: this.#caller?.number ?? this.nextNumber(), participant, ticket });
  }

  /** Numbers a call, and writes its headers. */
  addCall(headers: Headers): Call {
    const context = this.admit();
    if (this.#caller?.number.split(".").length === MAX_DEPTH) {
      throw this.error({ cause: "failed", text: `calls are nested ${MAX_DEPTH} deep: look for a cycle of services` });
    }
    const call: Call = { kind: "call", number: this.nextNumber(), status: 0, branch: null };
    this.steps.push(call);
    headers.set(CONTEXT, formatContext(context));
    headers.set(CALL, call.number);
    if (this.#caller?.path) headers.set(PATH, this.#caller.path);
    else headers.delete(PATH);
    return call;
  }

  nextNumber(): string {
    this.#numbers += 1;
    return this.#caller ? `${this.#caller.number}.${this.#numbers}` : String(this.#numbers);
  }

  /** Ends the scope, and rolls back what is still open. */
  close(): void {
    for (const branch of this.openBranches) {
      const { participant } = branch;
      const text = `a joined transaction of ${participant} is still open: await its commit before the reply`;
      this.fail({ cause: "failed", participant, text });
      branch.abandon();
    }
    this.openBranches.clear();
    const [pending] = this.#pending;
    if (pending && !this.#failure && !this.onlyReads) {
      const { participant } = pending;
      this.fail({
        cause: "failed",
        participant,
        text: `a statement of ${participant} is pending: await it before the reply`,
      });
    }
    this.#closed = true;
  }
}

/**
 * Runs `work` without the surrounding transaction. What it writes stays, even if that transaction aborts. If it returns
 * a query that starts when it is awaited, that starts here, and its promise is returned.
 */
export function outside<T>(work: () => T): Started<T> {
  return storage.run(undefined, () => {
    const result = work();
    const then = (result as Partial<PromiseLike<unknown>> | null | undefined)?.then;
    const isLazy = typeof then === "function" && then !== Promise.prototype.then;
    return (isLazy ? new Promise((resolve, reject) => then.call(result, resolve, reject)) : result) as Started<T>;
  });
}

type Started<T> = T extends PromiseLike<infer Value> ? Promise<Value> : T;

/** Says that this handler changes nothing. Otherwise one that neither joins nor calls aborts the transaction. */
export function readOnly(): void {
  const scope = Scope.current();
  if (scope) scope.onlyReads = true;
}

/** Aborts the transaction for a reason of the business. The initiator gets `value` in `Aborted.refusal`. */
export function refuse(value: unknown, message?: string): never {
  let json: string | undefined;
  try {
    json = value === undefined ? undefined : stringify(value);
  } catch (error) {
    Scope.current()?.fail({
      cause: "",
      text: "the value of a refusal cannot be written as JSON: see the service's log",
    });
    throw error;
  }
  const text = message ?? json ?? "refused";
  Scope.current()?.refuse(json, text);
  throw new Refusal(value, text);
}
