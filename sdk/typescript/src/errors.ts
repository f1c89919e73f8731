/** The errors of the SDK. Their type says what a caller may conclude. */

/** The base of all errors below. */
export class UnanimoError extends Error {
  constructor(message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = new.target.name;
  }
}

/** A setting or an argument is wrong, and nothing was sent. */
export class UsageError extends UnanimoError {}

/** This process could not do its part, so the surrounding transaction can only abort. */
export class JoinError extends UnanimoError {}

/** What `refuse` throws. */
export class Refusal extends UnanimoError {
  /** Express answers with this status. */
  readonly status = 409;
  readonly value: unknown;

  constructor(value: unknown, message: string) {
    super(message);
    this.value = value;
  }
}

/** A node's description of an abort. */
export interface AbortBody {
  transaction: string;
  cause: string;
  may_pass: boolean;
  final: boolean;
  message: string;
  participant?: string;
  refusal?: unknown;
}

/** The transaction has aborted, and has no effect anywhere. */
export class Aborted extends UnanimoError {
  readonly transaction: string;
  /** The node's cause, such as `refused`, `busy` or `failed`. `cause` is the exception, if there was one. */
  readonly reason: string;
  /** Whether it is worth trying again at once. */
  readonly mayPass: boolean;
  /** Whether this is the key's answer for good. */
  readonly final: boolean;
  readonly participant: string | undefined;
  /** The value that was given to `refuse`. */
  readonly refusal: unknown;

  constructor(body: AbortBody, options?: ErrorOptions) {
    super(body.message, options);
    this.transaction = body.transaction;
    this.reason = body.cause;
    this.mayPass = body.may_pass;
    this.final = body.final;
    this.participant = body.participant;
    this.refusal = body.refusal;
  }
}

/** What identifies a request, so that its outcome can be looked up. */
export interface Subject {
  key?: string | undefined;
  transaction?: string | undefined;
}

/** The transaction may have committed. */
export class Unknown extends UnanimoError {
  readonly key: string | undefined;
  readonly transaction: string | undefined;

  constructor(detail: string, { key, transaction }: Subject, options?: ErrorOptions) {
    let remedy = "check UNANIMO_COORDINATORS, and that the cluster runs";
    if (key !== undefined) remedy = `repeat the request under the key ${JSON.stringify(key)}, or look it up`;
    else if (transaction !== undefined) remedy = `look up transaction ${transaction}`;
    super(`the outcome is unknown: ${detail}: ${remedy}`, options);
    this.key = key;
    this.transaction = transaction;
  }
}

/** A node has rejected the request, which has committed nothing. */
export class Rejected extends UnanimoError {
  /** The node's reason, such as `UNKNOWN_PARTICIPANT`. */
  readonly reason: string;

  constructor(reason: string, detail: string) {
    super(detail);
    this.reason = reason;
  }
}

/** The messages of an error and of all its causes. */
export function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  if (error instanceof AggregateError) return error.errors.map(describe).join("; ");
  const cause = error.cause === undefined ? "" : describe(error.cause);
  return error.message.includes(cause) ? error.message : `${error.message}: ${cause}`;
}
