/** Drizzle on PostgreSQL. */

import { type DrizzleConfig, type SQL, sql } from "drizzle-orm";
import { drizzle as create, type NodePgDatabase } from "drizzle-orm/node-postgres";
import type { Pool } from "../pg.ts";
import { type Message, sendArguments } from "../sql/message.ts";
import { refuseCache } from "./cache.ts";

/** Drizzle's own function, for a pool that joins, and without a cache. */
export function drizzle<Schema extends Record<string, unknown> = Record<string, never>>(
  pool: Pool,
  config: DrizzleConfig<Schema> & { cache?: never } = {},
): NodePgDatabase<Schema> & { $client: Pool } {
  refuseCache(config);
  return create(pool, config);
}

/** Writes a message into the outbox, in the transaction `tx`. */
export async function send(tx: { execute(query: SQL): PromiseLike<unknown> }, message: Message): Promise<void> {
  await tx.execute(sql`select unanimo_send${sendArguments(message)}`);
}
