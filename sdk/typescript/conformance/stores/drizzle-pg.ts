import { eq, sql } from "drizzle-orm";
import { integer, pgTable, varchar } from "drizzle-orm/pg-core";
import { drizzle, send } from "unanimo/drizzle/pg";
import { Pool } from "unanimo/pg";
import type { Handle, Open } from "../store.ts";

const rows = pgTable("conform_rows", { id: varchar({ length: 64 }).primaryKey(), n: integer().notNull() });

function handle(db: Omit<ReturnType<typeof drizzle<Record<string, never>>>, "$client">): Handle {
  const find = (id: string) => db.select().from(rows).where(eq(rows.id, id));
  const update = (id: string, n: number) => db.update(rows).set({ n }).where(eq(rows.id, id));
  return {
    insert: (id) => db.insert(rows).values({ id, n: 1 }),
    update,
    select: async (id) => (await find(id))[0]?.n ?? null,
    async increment(id) {
      for (const row of await find(id).for("update")) await update(id, row.n + 1);
    },
    insertRaw: (id) => db.execute(sql`insert into conform_rows values (${id}, 2)`),
    execute: (statement) => db.execute(sql.raw(statement)),
  };
}

export const open: Open = (connectionString, participant) => {
  const db = drizzle(new Pool({ connectionString, participant }).on("error", console.error));
  return {
    pool: handle(db),
    block: (work) => db.transaction((tx) => work(handle(tx), (message) => send(tx, message))),
    reading: (work) => db.transaction((tx) => work(handle(tx)), { accessMode: "read only" }),
  };
};
