/** The service and the initiator with node-postgres, `node:http` and `fetch`. ../measure.py describes the commands. */

import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import pg from "pg";
import { Client, fetch as enlistingFetch, middleware } from "unanimo";
import { Pool } from "unanimo/pg";

function serve(name = "", connectionString = "", cents = "") {
  const config = { connectionString, max: 16, idleTimeoutMillis: 0 };
  const joining = new Pool({ participant: name, ...config });
  const plain = new pg.Pool(config);
  const join = middleware();

  async function write(client: pg.PoolClient, payment: number) {
    await client.query("update bench_accounts set cents = cents + $1 where id = $2", [cents, payment % 1000]);
    await client.query("insert into bench_payments values ($1)", [payment]);
  }

  const server = createServer({ keepAliveTimeout: 600_000 }, async (request, response) => {
    const [, step, number] = String(request.url).split("/");
    const payment = Number(number);
    const reply = () => response.writeHead(204).end();
    if (step === "pay") {
      join(request, response, () => joining.transaction((client) => write(client, payment)).then(reply));
    } else if (step === "prepare") {
      const client = await plain.connect();
      await client.query("begin");
      await write(client, payment);
      await client.query(`prepare transaction '${name}-${payment}'`);
      client.release();
      reply();
    } else {
      await plain.query(`commit prepared '${name}-${payment}'`);
      reply();
    }
  });
  server.listen(0, "127.0.0.1", () => console.log(String((server.address() as AddressInfo).port)));
}

async function initiate(services: string[]) {
  const unanimo = new Client();
  const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  const givenUp = new Error("given up");

  async function call(send: typeof fetch, step: string, payment: number) {
    for (const service of services) {
      const { status } = await send(`${service}/${step}/${payment}`, { method: "POST" });
      if (status !== 204) throw new Error(`${service} has answered ${status}`);
    }
  }

  async function pay(mode: string | undefined, payment: number) {
    if (mode === "hand") {
      await call(fetch, "prepare", payment);
      return call(fetch, "commit", payment);
    }
    try {
      await unanimo.transaction(async () => {
        await call(enlistingFetch, "pay", payment);
        if (mode === "abort") {
          console.log("held");
          await lines.next();
          throw givenUp;
        }
      });
    } catch (error) {
      if (error !== givenUp) throw error;
    }
  }

  for await (const line of lines) {
    const [mode, first, end, width] = line.split(" ");
    let next = Number(first);
    const work = async () => {
      while (next < Number(end)) await pay(mode, next++);
    };
    await Promise.all(Array.from({ length: Number(width) }, work));
    console.log("done");
  }
}

const [role, ...rest] = process.argv.slice(2);
if (role === "serve") serve(...rest);
else await initiate(rest.slice(0, 2));
