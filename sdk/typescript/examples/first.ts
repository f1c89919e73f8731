import express from "express";
import { Client, errorHandler, fetch, middleware, refuse } from "unanimo";
import { Pool } from "unanimo/pg";

const { DATABASE_URL, PORT = "8080" } = process.env;
const stock = new Pool({ participant: "stock", connectionString: DATABASE_URL });
await stock.query("create table if not exists items as select 'lamp' as name, 1 as number");

const app = express().use(middleware());
app.post("/take/:item", async (request, response) => {
  const take = "update items set number = number - 1 where name = $1 and number > 0";
  const { rowCount } = await stock.transaction((client) => client.query(take, [request.params.item]));
  if (rowCount === 0) refuse({ soldOut: request.params.item });
  response.end();
});
const server = app.use(errorHandler()).listen(Number(PORT), "127.0.0.1");

const unanimo = new Client();
const order = async () => (await fetch(`http://127.0.0.1:${PORT}/take/lamp`, { method: "POST" })).status;
for (const key of ["order-1", "order-1", "order-2"]) {
  const answer = await unanimo.transaction(order, { key }).catch((error: Error) => error);
  console.log(key, answer instanceof Error ? String(answer) : answer.outcome);
}
server.close();
await stock.end();
