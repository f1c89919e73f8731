import type { ClientBase } from "pg";
import { Pool, send } from "unanimo/pg";
import type { Handle, Open } from "../store.ts";

function handle(client: ClientBase | Pool): Handle {
  return {
    insert: (id) => client.query("insert into conform_rows values ($1, 1)", [id]),
    update: (id, n) => client.query("update conform_rows set n = $2 where id = $1", [id, n]),
    select: async (id) => (await client.query("select n from conform_rows where id = $1", [id])).rows[0]?.n ?? null,
    increment: (id) => client.query("update conform_rows set n = n + 1 where id = $1", [id]),
    insertRaw: (id) => client.query("insert into conform_rows values ($1, 2)", [id]),
    execute: (statement) => client.query(statement),
  };
}

export const open: Open = (connectionString, participant) => {
  const pool = new Pool({ connectionString, participant }).on("error", console.error);
  return {
    pool: handle(pool),
    block: (work) => pool.transaction((client) => work(handle(client), (message) => send(client, message))),
    async reading(work) {
      const client = await pool.connect();
      try {
        await client.query("start transaction read only");
        await work(handle(client));
        await client.query("commit");
      } finally {
        client.release();
      }
    },
  };
};
