/** Drizzle on MySQL and MariaDB. */

import { type SQL, sql } from "drizzle-orm";
import { drizzle as create, type MySql2Database, type MySql2DrizzleConfig } from "drizzle-orm/mysql2";
import type { Pool } from "../mysql2.ts";
import { type Message, sendArguments } from "../sql/message.ts";
import { refuseCache } from "./cache.ts";

/** Drizzle's own function, for a pool that joins, and without a cache. */
export function drizzle<Schema extends Record<string, unknown> = Record<string, never>>(
  pool: Pool,
  config: MySql2DrizzleConfig<Schema> & { cache?: never } = {},
): MySql2Database<Schema> & { $client: Pool } {
  refuseCache(config);
  return create<Schema, Pool>(pool, config);
}

/** Writes a message into the outbox, in the transaction `tx`. */
export async function send(tx: { execute(query: SQL): PromiseLike<unknown> }, message: Message): Promise<void> {
  await tx.execute(sql`call unanimo_send${sendArguments(message)}`);
}
