/** Requests and their repetition, against scripted nodes. The conformance kit has the real ones. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { drizzle } from "drizzle-orm/pg-proxy";
import { Client, outside, Rejected, refuse, Unknown, UsageError } from "../src/index.ts";
import { Scope } from "../src/scope.ts";
import { formatContext } from "../src/wire.ts";

type Reply = (response: ServerResponse) => void;

const committed: Reply = (response) =>
  response.setHeader("unanimo-cluster-identity", "first").end('{"outcome":"committed","transaction":"t","results":{}}');
const answer =
  (body: string): Reply =>
  (response) =>
    response.end(body);
const transaction = "019aa5e2-3c00-7000-8000-000000000007";
const CONTEXT = formatContext({ cluster: "dev", transaction, deadline: "1", remainingMs: 600_000 });
const begun = answer(JSON.stringify({ outcome: "begun", transaction, context: CONTEXT }));
const hangUp: Reply = (response) => response.destroy();
const problem =
  (status: number, reason: string, retryAfterMs = 1): Reply =>
  (response) =>
    response
      .writeHead(status, { "content-type": "application/problem+json" })
      .end(JSON.stringify({ reason, effect: "none", detail: reason, retry_after_ms: retryAfterMs }));

async function node(context: TestContext, ...replies: Reply[]) {
  const requests: { key: unknown; identity: unknown; body: string }[] = [];
  const server = createServer(async (request, response) => {
    const { "idempotency-key": key, "unanimo-cluster-identity": identity } = request.headers;
    requests.push({ key, identity, body: await text(request) });
    replies.shift()?.(response);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  context.after(() => server.close());
  return { address: `127.0.0.1:${(server.address() as AddressInfo).port}`, requests };
}

const connect = (...nodes: { address: string }[]) => new Client({ coordinators: nodes.map(({ address }) => address) });
const LONG = { timeoutMs: 120_000 };

test("the same request goes to the next node, and later ones pin the cluster", async (context) => {
  const [a, b] = [await node(context, hangUp, committed, committed), await node(context, problem(503, "NO_LEADER"))];
  using client = connect(a, b);
  await client.submit({ wallet: 1 }, { ...LONG, key: ' "a" ' });
  await client.submit({ wallet: 2 }, LONG);
  assert.equal(a.requests[0]?.key, '" \\"a\\" "');
  assert.deepEqual([b.requests[0], a.requests[1]], [a.requests[0], a.requests[0]]);
  assert.deepEqual(
    a.requests.map(({ identity }) => identity),
    [undefined, undefined, "first"],
  );
});

test("a rejection is definite only if no earlier copy may have arrived", async (context) => {
  const rejection = problem(422, "UNKNOWN_PARTICIPANT");
  using client = connect(await node(context, rejection, hangUp, rejection));
  await assert.rejects(client.submit({ wallet: 1 }, LONG), Rejected);
  await assert.rejects(client.submit({ wallet: 1 }, LONG), Unknown);
});

test("the outcome is unknown when the time is up", async (context) => {
  using client = connect(await node(context, problem(429, "OVERLOADED", 600_000)));
  await assert.rejects(client.submit({ wallet: 1 }, { ...LONG, key: "rent" }), { name: "Unknown", key: "rent" });
});

test("a query that starts when it is awaited runs where it was returned", async (context) => {
  using client = connect(await node(context, begun, committed, begun, committed));
  const within: boolean[] = [];
  const db = drizzle(async () => {
    within.push(Scope.current()?.closed === false);
    return { rows: [] };
  });
  await client.transaction(() => db.execute("delete from t"), LONG);
  await client.transaction(async () => void (await outside(() => db.execute("delete from t"))), LONG);
  assert.deepEqual(within, [true, false]);
});

test("a key is a string", async (context) => {
  const peer = await node(context, ...Array<Reply>(30).fill(committed));
  using client = connect(peer);
  for (const key of [null, 7, 7n, true, {}, ["a"], ""] as never[]) {
    await assert.rejects(
      client.transaction(() => 0, { key }),
      UsageError,
    );
    await assert.rejects(client.submit({ wallet: 1 }, { key }), UsageError);
    await assert.rejects(client.lookup({ key }), UsageError);
    await assert.rejects(client.lookup({ transaction: key }), UsageError);
  }
  await assert.rejects(client.lookup({ key: undefined as never }), UsageError);
  assert.deepEqual(peer.requests, []);
});

const NUMBERS = "[9007199254740993,-9007199254740993,0.12345678901234567890,1e400,9007199254740991,0.1,1.10,0.0]";

test("numbers arrive with their digits", async (context) => {
  const commit = `{"outcome":"committed","result":${NUMBERS},"results":{"wallet":${NUMBERS}}}`;
  using client = connect(await node(context, answer(commit), answer(`{"outcome":"aborted","refusal":${NUMBERS}}`)));
  const exact = [JSON.rawJSON("0.12345678901234567890"), JSON.rawJSON("1e400")];
  const expected = [9007199254740993n, -9007199254740993n, ...exact, 9007199254740991, 0.1, 1.1, 0];
  const { result, results } = await client.transaction(() => 0, { ...LONG, key: "a" });
  assert.deepEqual([result, results.wallet], [expected, expected]);
  await assert.rejects(client.submit({ wallet: 1 }, LONG), { refusal: expected });
});

test("numbers leave with their digits", async (context) => {
  const peer = await node(context, begun, committed, begun, committed, committed);
  using client = connect(peer);
  const value = [JSON.rawJSON("9007199254740993"), JSON.rawJSON("0.12345678901234567890"), 9007199254740995n];
  const options = { ...LONG, key: "a" };
  await client.transaction((attempt) => {
    attempt.add("wallet", value);
    return value;
  }, options);
  await client.transaction(() => refuse(value, "no"), options);
  await client.submit({ wallet: value }, options);
  const sent = peer.requests.map(({ body }) => body).join();
  for (const field of ["wallet", "result", "refusal"]) {
    const copies = sent.split(`"${field}":[9007199254740993,0.12345678901234567890,9007199254740995]`).length - 1;
    assert.equal(copies, field === "wallet" ? 2 : 1, sent);
  }
});

test("a number that may have lost digits is not sent", async (context) => {
  const aborted = answer('{"outcome":"aborted","cause":"requested"}');
  const peer = await node(context, ...Array<Reply[]>(12).fill([begun, aborted]).flat());
  using client = connect(peer);
  for (const account of [2 ** 53, Number.NaN, Number.POSITIVE_INFINITY]) {
    await assert.rejects(client.submit({ wallet: { account } }, LONG), UsageError);
    const works: Parameters<Client["transaction"]>[0][] = [
      () => ({ account }),
      () => refuse({ account }),
      (attempt) => attempt.add("wallet", { account }),
    ];
    for (const work of works) await assert.rejects(client.transaction(work, { ...LONG, key: "a" }), UsageError);
  }
  assert.ok(peer.requests.every(({ body }) => !body.includes("account")));
});
