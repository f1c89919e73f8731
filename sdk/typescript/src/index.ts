export type { Branches, Committed, Outcome, SubmitOptions, Transaction, TransactionOptions } from "./client.ts";
export { Client } from "./client.ts";
export { Aborted, JoinError, Refusal, Rejected, UnanimoError, Unknown, UsageError } from "./errors.ts";
export { fetch, wrapFetch } from "./fetch.ts";
export { errorHandler, middleware } from "./middleware.ts";
export { outside, readOnly, refuse } from "./scope.ts";
export type { Settings } from "./settings.ts";
export type { Message } from "./sql/message.ts";
