import { UsageError } from "../errors.ts";

/** Drizzle caches what a transaction reads, and cannot learn that the transaction has aborted after its prepare. */
export function refuseCache(config: object): void {
  if ("cache" in config && config.cache) {
    throw new UsageError("Drizzle's cache could serve rows of an aborted transaction: remove the option `cache`");
  }
}
