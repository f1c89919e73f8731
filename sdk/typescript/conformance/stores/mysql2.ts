import type { Connection, RowDataPacket } from "mysql2/promise";
import { createPool, send } from "unanimo/mysql2";
import type { Handle, Open } from "../store.ts";

function handle(connection: Connection): Handle {
  return {
    insert: (id) => connection.execute("insert into conform_rows values (?, 1)", [id]),
    update: (id, n) => connection.execute("update conform_rows set n = ? where id = ?", [n, id]),
    async select(id) {
      const [rows] = await connection.query<RowDataPacket[]>("select n from conform_rows where id = ?", [id]);
      return rows[0]?.n ?? null;
    },
    increment: (id) => connection.query("update conform_rows set n = n + 1 where id = ?", [id]),
    insertRaw: (id) => connection.query("insert into conform_rows values (?, 2)", [id]),
    execute: (statement) => connection.query(statement),
  };
}

export const open: Open = (uri, participant) => {
  const pool = createPool({ uri, participant });
  return {
    pool: handle(pool),
    block: (work) => pool.transaction((connection) => work(handle(connection), (message) => send(connection, message))),
    async reading(work) {
      const connection = await pool.getConnection();
      try {
        await connection.query("start transaction read only");
        await work(handle(connection));
        await connection.query("commit");
      } finally {
        connection.release();
      }
    },
  };
};
