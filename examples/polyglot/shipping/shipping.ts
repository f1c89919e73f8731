/** The service `shipping`, which `stock` calls. */

import express from "express";
import { errorHandler, middleware } from "unanimo";
import { Pool } from "unanimo/pg";

const { DATABASE, PORT } = process.env;
const pool = new Pool({ connectionString: DATABASE, participant: "shipping" }).on("error", console.error);

express()
  .use(middleware())
  .post("/parcels/:order", async (request, response) => {
    await pool.transaction((client) => client.query("insert into shipping values ($1)", [request.params.order]));
    response.end();
  })
  .use(errorHandler())
  .listen(Number(PORT), "127.0.0.1");
