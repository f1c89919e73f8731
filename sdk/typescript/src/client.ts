/** Initiates one-shot and interactive transactions. The nodes judge the calls; this client only lists them. */

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { type AbortBody, Aborted, Rejected, UnanimoError, UsageError } from "./errors.ts";
import { stringify, verbatim } from "./json.ts";
import { type Answer, backoffMs, Nodes } from "./nodes.ts";
import { Scope } from "./scope.ts";
import { clusterName, type Settings } from "./settings.ts";
import { type Failure, failureReport, parseContext, ticketReport } from "./wire.ts";

/** One operation for each participant, called `participant` or `participant/operation`. */
export type Branches = Record<string, unknown>;

export interface TransactionOptions {
  /** An idempotency key, of 1 to 128 printable ASCII characters. At most one transaction commits under it. */
  key?: string | undefined;
  /** Up to 600,000. Default: 30,000 for all attempts of an interactive transaction, 15,000 for a one-shot one. */
  timeoutMs?: number | undefined;
}

export interface SubmitOptions extends TransactionOptions {
  /** The key's aborted attempt that this one follows, after its cause was repaired. */
  after?: string | undefined;
}

/** One attempt of an interactive transaction. */
export interface Transaction {
  readonly id: string;
  /** Adds a one-shot operation, which runs at the commit. */
  add(branch: string, operation: unknown): void;
}

export interface Committed<T = unknown> {
  outcome: "committed";
  transaction: string;
  /** What the initiator's function has returned. Under a key it has passed through JSON. */
  result: T;
  /** By participant, the results of one-shot operations: JSON values, or else bytes. */
  results: Record<string, unknown>;
  /** The participants at which a read may still miss the commit. */
  unapplied: string[];
}

export type Outcome =
  | Committed
  | { outcome: "aborted"; transaction: string; error: Aborted }
  | { outcome: "undecided"; transaction: string }
  | { outcome: "unused" };

interface CommitBody {
  outcome: "committed";
  transaction: string;
  result?: unknown;
  results: Record<string, unknown>;
  results_base64?: Record<string, string>;
}

interface BeginBody {
  outcome: "begun";
  transaction: string;
  context: string;
  after?: string;
}

type Decision = CommitBody | (AbortBody & { outcome: "aborted" });

/** How long a node may take for a decision or a lookup. */
const ANSWER_TIMEOUT_MS = 15_000;

/** A pool of connections to the cluster. A process needs one. */
export class Client implements Disposable {
  readonly #nodes: Nodes;
  readonly #cluster: string;

  constructor(settings: Settings = {}) {
    this.#cluster = clusterName(settings);
    this.#nodes = new Nodes(settings, this.#cluster);
  }

  /** Runs a one-shot transaction, under a random key if none is given. Throws `Aborted`, `Unknown` or `Rejected`. */
  async submit(branches: Branches, options: SubmitOptions = {}): Promise<Committed<undefined>> {
    const { key = randomUUID(), timeoutMs = ANSWER_TIMEOUT_MS, after } = options;
    checkStart(key, timeoutMs);
    const body = { branches, after, timeout_ms: this.#nodes.shareMs(timeoutMs) };
    return conclude(await this.#nodes.send<Decision>({ path: "", key, body, timeoutMs }));
  }

  /**
   * Runs `work` in an interactive transaction, and commits when it returns. Throws `Aborted`, `Unknown`, `Rejected`, or
   * the exception of `work`. Under a key, `work` runs again while the cause of an abort may pass, and not at all if
   * the key has its outcome.
   */
  async transaction<T>(
    work: (transaction: Transaction) => T | Promise<T>,
    { key, timeoutMs = 30_000 }: TransactionOptions = {},
  ): Promise<Committed<T>> {
    checkStart(key, timeoutMs);
    const expiry = performance.now() + timeoutMs;
    for (let attempts = 0; ; attempts++) {
      const remainingMs = Math.max(1, Math.floor(expiry - performance.now()));
      const request = { path: "/begin", key, body: { timeout_ms: remainingMs }, timeoutMs: remainingMs };
      const { body, unapplied } = await this.#nodes.send<BeginBody | Decision>(request);
      if (body.outcome !== "begun") return conclude({ body, unapplied });
      const ending = await this.#attempt(body, key, work);
      if (!(ending instanceof Aborted)) return ending;
      const pauseMs = backoffMs(attempts);
      // A last attempt needs some time of its own, or its deadline would hide the real cause.
      const fits = performance.now() + pauseMs + timeoutMs / 10 < expiry;
      if (key === undefined || !ending.mayPass || !fits) throw ending;
      await sleep(pauseMs);
    }
  }

  /** Returns the outcome of a key's latest attempt, or of a transaction. */
  async lookup(subject: { key: string } | { transaction: string }): Promise<Outcome> {
    if ("key" in subject) checkKey(subject.key);
    else if (typeof subject.transaction !== "string" || !subject.transaction) {
      throw new UsageError("lookup has neither a key nor a transaction's id: give one of them as a string");
    }
    const path =
      "key" in subject ? `?key=${encodeURIComponent(subject.key)}` : `/${encodeURIComponent(subject.transaction)}`;
    type Body = Decision | Extract<Outcome, { outcome: "undecided" | "unused" }>;
    const { body, unapplied } = await this.#nodes.send<Body>({ ...subject, path, timeoutMs: ANSWER_TIMEOUT_MS });
    if (body.outcome === "committed") return conclude({ body, unapplied });
    if (body.outcome !== "aborted") return body;
    return { outcome: "aborted", transaction: body.transaction, error: new Aborted(body) };
  }

  /** Closes the connections. Idle ones do not keep the process alive. */
  close(): void {
    this.#nodes.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  async #attempt<T>(
    begun: BeginBody,
    key: string | undefined,
    work: (transaction: Transaction) => T | Promise<T>,
  ): Promise<Committed<T> | Aborted> {
    const { transaction, after } = begun;
    const context = parseContext(begun.context);
    if (!context) throw new UnanimoError("the node's context is damaged: check the proxies on the way to it");
    if (context.cluster !== this.#cluster) {
      throw new UsageError(`the nodes form the cluster ${context.cluster}, not ${this.#cluster}: set UNANIMO_CLUSTER`);
    }
    const scope = new Scope(context);
    const branches = new Map<string, unknown>();
    const add = (branch: string, operation: unknown) => {
      scope.admit();
      if (branches.has(branch)) throw scope.error({ cause: "failed", text: `${branch} has an operation already` });
      branches.set(branch, toJson(operation));
    };
    const decide = (verb: string, fields: object) => {
      const body = { ...fields, after, timeout_ms: this.#nodes.shareMs(ANSWER_TIMEOUT_MS) };
      const path = `/${transaction}/${verb}`;
      return this.#nodes.send<Decision>({ path, key, transaction, body, timeoutMs: ANSWER_TIMEOUT_MS });
    };

    let result: unknown;
    let thrown: ErrorOptions | undefined;
    try {
      // A query of an ORM starts when it is awaited, so that has to happen within the scope.
      result = await scope.run(async () => await work({ id: transaction, add }));
      if (key !== undefined) result = toJson(result);
      scope.admit();
    } catch (cause) {
      thrown = { cause };
    }
    scope.close();
    const refusal = scope.failure?.cause === "refused" ? scope.failure : undefined;
    // The rollback that an exception causes is no failure of its own, so the caller gets the exception.
    const explained = refusal || (thrown && !scope.failure?.cause);
    const calls = listCalls(scope, explained ? undefined : scope.failure);

    let answer: Answer<Decision>;
    if (refusal) {
      answer = await decide("abort", { calls, message: refusal.text, refusal: verbatim(refusal.value ?? "null") });
    } else if (thrown) {
      // No commit was sent, so the transaction aborts even if the cluster does not hear of it.
      const heard = await decide("abort", { calls }).catch(() => undefined);
      if (!heard || (heard.body.outcome === "aborted" && heard.body.cause === "requested")) throw thrown.cause;
      answer = heard;
    } else {
      const fields = {
        calls,
        branches: branches.size > 0 ? Object.fromEntries(branches) : undefined,
        result: key === undefined ? undefined : result,
      };
      answer = await decide("commit", fields).catch(async (error: unknown) => {
        // Without an abort the services would keep their locks until the deadline.
        if (error instanceof Rejected) await decide("abort", { calls }).catch(() => undefined);
        throw error;
      });
    }
    if (answer.body.outcome === "aborted") return new Aborted(answer.body, thrown);
    const committed = conclude<T>(answer);
    return key === undefined ? { ...committed, result: result as T } : committed;
  }
}

function checkStart(key: string | undefined, timeoutMs: number): void {
  if (Scope.current()?.closed === false) {
    throw new UsageError(
      "this code is within a transaction, and a second one would commit without it: " +
        "make the calls directly, or start the second one in outside()",
    );
  }
  if (key !== undefined) checkKey(key);
  if (!Number.isInteger(timeoutMs) || timeoutMs < 1 || timeoutMs > 600_000) {
    throw new UsageError(`timeoutMs is ${timeoutMs}: use a whole number from 1 to 600000`);
  }
}

/** As text, the `null` of a missing header would be one key for all callers. */
function checkKey(key: unknown): void {
  if (typeof key !== "string") {
    throw new UsageError(`the key is ${key === null ? "null" : `of type ${typeof key}`}: use a string`);
  }
  if (!/^[ -~]{1,128}$/.test(key))
    throw new UsageError("the key is malformed: use 1 to 128 printable ASCII characters");
}

/** Throws for a value that is no JSON while the transaction can still be aborted. */
function toJson(value: unknown): unknown {
  return verbatim(stringify(value));
}

function listCalls(scope: Scope, failure: Failure | undefined): object[] {
  const { context } = scope;
  const calls: object[] = scope.steps.map((step) => {
    if (step.kind === "call") return step.status === 0 ? {} : { status: step.status, branch: step.branch };
    return { status: 200, branch: ticketReport(context, step.number, step.participant, step.ticket) };
  });
  if (failure) calls.push({ status: 500, branch: failureReport(context, scope.nextNumber(), failure) });
  return calls;
}

function conclude<T>({ body, unapplied }: Answer<Decision>): Committed<T> {
  if (body.outcome === "aborted") throw new Aborted(body);
  const bytes = Object.entries(body.results_base64 ?? {}).map(([name, text]) => [name, Buffer.from(text, "base64")]);
  const results = { ...body.results, ...Object.fromEntries(bytes) };
  return { outcome: "committed", transaction: body.transaction, result: body.result as T, results, unapplied };
}
