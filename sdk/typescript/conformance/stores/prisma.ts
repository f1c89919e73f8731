import { defineContract, postgres15, postgresDriver } from "@prisma/orm-postgres/contract-builder";
import postgres from "@prisma/orm-postgres/runtime";
import { Pool } from "unanimo/pg";
import { send, withPool } from "unanimo/prisma";
import type { Handle, Open } from "../store.ts";

const contract = defineContract(
  { requiredCapabilities: [...postgres15, ...postgresDriver] },
  ({ field, model, type }) => ({
    models: {
      Row: model("Row", { fields: { id: field.column(type.String()).id(), n: field.column(type.Int()) } }).sql({
        table: "conform_rows",
      }),
    },
  }),
);

const connect = (pool: Pool) => postgres(withPool(pool, { contract }));

function handle(db: Pick<ReturnType<typeof connect>, "orm" | "raw" | "execute">): Handle {
  const rows = db.orm.public.Row;
  const update = (id: string, n: number) => rows.where({ id }).updateFirst({ n });
  return {
    insert: (id) => rows.create({ id, n: 1 }),
    update,
    select: async (id) => (await rows.where({ id }).first())?.n ?? null,
    async increment(id) {
      const row = await rows.where({ id }).forUpdate().first();
      if (row) await update(id, row.n + 1);
    },
    insertRaw: (id) => db.execute(db.raw.sql`insert into conform_rows values (${id}, 2)`.affectedCount().build()),
    execute: (statement) =>
      db.execute(
        db.raw
          .sql(Object.assign([statement], { raw: [statement] }))
          .affectedCount()
          .build(),
      ),
  };
}

export const open: Open = (connectionString, participant) => {
  const db = connect(new Pool({ connectionString, participant }).on("error", console.error));
  return {
    pool: handle(db),
    block: (work) => db.transaction((tx) => work(handle(tx), (message) => send(tx, message))),
    reading: (work) =>
      db.transaction(async (tx) => {
        await handle(tx).execute("set transaction read only");
        await work(handle(tx));
      }),
  };
};
