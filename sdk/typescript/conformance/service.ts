/** The test service of docs/reference/conformance.md. Its argument names a file in `stores`. */

import express, { type Request } from "express";
import * as unanimo from "unanimo";
import type { Open } from "./store.ts";

interface Work {
  how: string;
  id: string;
  sql?: string;
}

interface Plan {
  calls?: { url: string; body: unknown; plain?: boolean }[];
  work?: Work;
}

/** An exception of the application itself. */
class Thrown extends Error {}

const { open }: { open: Open } = await import(`./stores/${process.argv[2]}.ts`);
const { CONFORM_DATABASE = "", CONFORM_PARTICIPANT = "", CONFORM_PORT } = process.env;
const { pool, block, reading } = open(CONFORM_DATABASE, CONFORM_PARTICIPANT);
const client = new unanimo.Client();

async function attempt(action: () => Promise<unknown>): Promise<void> {
  try {
    await action();
  } catch {}
}

async function work({ how, id, sql = "" }: Work): Promise<unknown> {
  const insertAnd = (more: Parameters<typeof block>[0] = async () => {}) =>
    block(async (handle, send) => {
      await handle.insert(id);
      await more(handle, send);
    });
  const insertWithoutBlock = () =>
    attempt(async () => {
      await pool.insert(`${id}-2`);
      await pool.execute("commit");
    });

  switch (how) {
    case "insert":
    case "fail-after":
    case "redirect":
    // None of these stacks lets a block register a commit hook, or use a cache.
    case "hook":
    case "cache":
      return insertAnd();
    case "add":
      return block((handle) => handle.increment(id));
    case "fail":
      return insertAnd(() => Promise.reject(new Thrown("the handler fails")));
    case "refuse":
      return insertAnd(async () => unanimo.refuse({ missing: 3 }));
    case "swallow":
      return insertAnd((handle) => attempt(() => handle.insertRaw(id)));
    case "commit":
    case "rollback":
      return attempt(() =>
        insertAnd(async (handle) => {
          await attempt(() => handle.execute(how));
          await attempt(() => handle.insert(`${id}-2`));
          await attempt(() => handle.execute("commit"));
        }),
      );
    case "autocommit":
      await insertAnd();
      return insertWithoutBlock();
    case "executor":
      await insertAnd();
      return new Promise((resolve) => setImmediate(() => resolve(insertWithoutBlock())));
    case "sql":
      await insertAnd();
      return attempt(() => pool.execute(sql));
    case "sql-before":
      await pool.execute(sql);
      return insertAnd();
    case "outside":
      return insertAnd(() => attempt(() => unanimo.outside(() => pool.insert(`${id}-outside`))));
    case "sql-reading":
      await insertAnd();
      return reading(async (handle) => {
        await attempt(() => handle.execute(sql));
        await handle.select(id);
      });
    case "sql-inside":
      return insertAnd((handle) => attempt(() => handle.execute(sql)));
    case "late": {
      let kept = pool;
      await insertAnd(async (handle) => {
        kept = handle;
      });
      return attempt(() => kept.update(id, 2));
    }
    case "send":
      return insertAnd((_, send) => send({ topic: "conform", key: id, type: "made", payload: id }));
    case "nothing":
      return;
    case "read":
      unanimo.readOnly();
      return pool.select(id);
    default:
      throw new Error(`unknown work ${how}`);
  }
}

async function relay(request: Request, plan: Plan): Promise<void> {
  for (const { url, body, plain } of plan.calls ?? []) {
    const headers = new Headers({ "content-type": "application/json" });
    for (const [name, value] of Object.entries(plain ? request.headers : {})) {
      if (name.startsWith("unanimo-")) headers.set(name, String(value));
    }
    const post = plain ? fetch : unanimo.fetch;
    await attempt(async () => (await post(url, { method: "POST", headers, body: JSON.stringify(body) })).text());
  }
  if (plan.work) await work(plan.work);
}

async function outcome(transaction: Promise<unanimo.Committed>): Promise<object> {
  try {
    return { outcome: "committed", result: (await transaction).result };
  } catch (error) {
    const { message } = error as Error;
    if (error instanceof unanimo.Aborted) {
      return { outcome: "aborted", cause: error.reason, message, refusal: error.refusal };
    }
    if (error instanceof Thrown) return { outcome: "aborted", message };
    return { outcome: error instanceof unanimo.Unknown ? "unknown" : "error", message };
  }
}

const status = (done?: Work) => ({ "fail-after": 500, redirect: 303 })[done?.how ?? ""] ?? 200;

const app = express();
app.use(unanimo.middleware(), express.json());
app.get("/health", (_, response) => response.json({}));
app.get("/hooks", (_, response) => response.json([]));
app.get("/rows/:id", async (request, response) => response.json({ n: await pool.select(request.params.id) }));
app.post("/work", async (request, response) => {
  await work(request.body);
  response.status(status(request.body)).json({});
});
app.post("/relay", async (request, response) => {
  await relay(request, request.body);
  response.status(status(request.body.work)).json({});
});
app.post("/initiate", async (request, response) => {
  const { body } = request;
  const run = async (transaction: unanimo.Transaction) => {
    await relay(request, body);
    for (const [branch, operation] of Object.entries(body.branches ?? {})) transaction.add(branch, operation);
    if (body.refuse !== undefined) unanimo.refuse(body.refuse);
    if (body.throw) throw new Thrown("the initiator fails");
    return body.result;
  };
  response.json(await outcome(client.transaction(run, { key: body.key, timeoutMs: body.timeout_ms })));
});
app.post("/submit", async ({ body }, response) => {
  response.json(await outcome(client.submit(body.branches, { key: body.key, timeoutMs: body.timeout_ms })));
});
app.use(unanimo.errorHandler());
app.listen(Number(CONFORM_PORT), "127.0.0.1");
