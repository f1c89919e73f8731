/** Prisma 8 on PostgreSQL. */

import { UsageError } from "./errors.ts";
import type { Pool } from "./pg.ts";
import { type Message, sendArguments } from "./sql/message.ts";

/** Adds the pool to the options of Prisma's `postgres`, and refuses middleware that would take a prepare for a commit. */
export function withPool<const Options extends { contract: unknown; middleware?: readonly object[] }>(
  pool: Pool,
  options: Options,
): Options & { pg: Pool } {
  if (options.middleware?.some((middleware) => "activityFinalized" in middleware)) {
    throw new UsageError(
      "a middleware's activityFinalized would hear of a commit although the transaction may still abort: " +
        "remove the middleware, and send messages through the outbox",
    );
  }
  return { ...options, pg: pool };
}

/** What `send` uses of a Prisma transaction. */
export interface PrismaTransaction<Plan> {
  raw: { sql(text: TemplateStringsArray, ...values: (string | Uint8Array)[]): { affectedCount(): { build(): Plan } } };
  execute(plan: NoInfer<Plan>): PromiseLike<unknown>;
}

/** Writes a message into the outbox, in the transaction `tx`. */
export async function send<Plan>(tx: PrismaTransaction<Plan>, message: Message): Promise<void> {
  const [topic, key, type, payload] = sendArguments(message);
  await tx.execute(tx.raw.sql`select unanimo_send(${topic}, ${key}, ${type}, ${payload})`.affectedCount().build());
}
