/** What dooms a transaction although the handler carries on. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import mysql from "mysql2/promise";
import pg from "pg";
import { errorHandler, middleware } from "../src/middleware.ts";
import { createPool } from "../src/mysql2.ts";
import { Pool } from "../src/pg.ts";
import { readOnly, refuse, Scope } from "../src/scope.ts";
import { parseContext } from "../src/wire.ts";

const CONTEXT = "1;shop;019aa5e2-3c00-7000-8000-000000000007;1763712005000;4870;3030720049b4b79f";

test("a handler that has a ticket cannot redirect", async () => {
  const serve = middleware({ cluster: "shop" });
  await using server = createServer((request, response) =>
    serve(request, response, () => {
      if (request.method === "POST") Scope.current()?.addTicket("stock", "ticket");
      else readOnly();
      response.writeHead(Number(request.url?.slice(1)), { location: "/200" }).end();
    }),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  async function call(method: string, status: number) {
    const headers = { "unanimo-context": CONTEXT, "unanimo-call": "3" };
    const reply = await fetch(`http://127.0.0.1:${port}/${status}`, { method, headers, redirect: "manual" });
    await reply.text();
    return [reply.status, reply.headers.get("unanimo-branch")?.includes(";;failed;refused;3;")];
  }
  for (const status of [301, 302, 303, 307, 308]) {
    assert.deepEqual(await call("POST", status), [500, true]);
    assert.deepEqual(await call("GET", status), [status, false]);
  }
  assert.deepEqual(await call("POST", 201), [201, false]);
});

test("an ignored attempt to end an XA branch is a failure", async (t) => {
  const connection = {
    async query(text: string) {
      if (text === "call undo()") throw Object.assign(new Error("XAER_RMFAIL"), { errno: 1399 });
    },
    release() {},
  };
  t.mock.method(mysql, "createPool", () => ({ getConnection: async () => connection }));
  const pool = createPool({ participant: "stock" });
  const scope = new Scope(parseContext(CONTEXT) ?? assert.fail("the context is damaged"));
  await scope.run(() => pool.transaction((joined) => assert.rejects(joined.query("call undo()"))));
  assert.deepEqual([scope.failure?.cause, scope.failure?.participant], ["failed", "stock"]);
});

test("a statement that nobody has awaited is a failure at the reply", async (t) => {
  const connection = { query: async () => {}, release() {} };
  t.mock.method(mysql, "createPool", () => ({ getConnection: async () => connection }));
  const pool = createPool({ participant: "stock" });
  async function failure(handler: () => Promise<unknown>) {
    const scope = new Scope(parseContext(CONTEXT) ?? assert.fail("the context is damaged"));
    await scope.run(handler);
    scope.close();
    return scope.failure?.cause;
  }
  assert.equal(await failure(() => pool.query("delete from t")), undefined);
  assert.equal(await failure(async () => void pool.query("delete from t")), "failed");
  assert.equal(await failure(async () => void (await pool.getConnection()).query("delete from t")), "failed");
});

/** Returns the reply to a call whose handler throws. */
async function replyOf(handler: () => unknown): Promise<{ report: string; body: string }> {
  const serve = middleware({ cluster: "shop" });
  await using server = createServer((request, response) =>
    serve(request, response, async () => {
      await Promise.try(handler).catch((error) => errorHandler()(error, request, response, () => response.end()));
    }),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const headers = { "unanimo-context": CONTEXT, "unanimo-call": "3" };
  const reply = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`, { headers });
  return { report: decodeURIComponent(reply.headers.get("unanimo-branch") ?? ""), body: await reply.text() };
}

test("a report has only the class of an exception", async () => {
  class NoAccount extends Error {}
  const secret = "ann@example.com";
  for (const [thrown, name] of [
    [new NoAccount(secret, { cause: new Error(secret) }), "NoAccount"],
    [secret, "string"],
  ] as const) {
    const { report } = await replyOf(() => Promise.reject(thrown));
    assert.ok(report.includes(name) && !report.includes(secret), report);
  }
});

test("a report has only the code of a deferred trigger's error", async (t) => {
  async function query(text: unknown) {
    const error = Object.assign(new pg.DatabaseError("ann@example.com", 0, "error"), { code: "P0001" });
    if (String(text).includes("prepare transaction")) throw error;
    return { rows: [{ name: "ticket" }] };
  }
  t.mock.method(pg.Pool.prototype, "connect", async () => ({ query, release() {}, on() {}, off() {} }));
  const scope = new Scope(parseContext(CONTEXT) ?? assert.fail("the context is damaged"));
  await assert.rejects(scope.run(() => new Pool({ participant: "stock" }).transaction(async () => {})));
  assert.match(scope.failure?.text ?? "", /^[^@]*P0001[^@]*$/);
});

test("a refusal keeps its digits in the report and in the body", async () => {
  const { report, body } = await replyOf(() => refuse({ order: 9007199254740993n }));
  for (const text of [report, body]) assert.ok(text.includes('{"order":9007199254740993}'), text);
});

test("a refusal whose value cannot be sent is a failure", () => {
  const scope = new Scope(parseContext(CONTEXT) ?? assert.fail("the context is damaged"));
  assert.throws(() => scope.run(() => refuse(2 ** 53)));
  assert.ok(scope.failure && !scope.failure.value);
});
