/** The repetition of requests, against scripted nodes. The conformance kit has the real ones. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { Client, Rejected, Unknown } from "../src/index.ts";

type Reply = (response: ServerResponse) => void;

const committed: Reply = (response) =>
  response.setHeader("unanimo-cluster-identity", "first").end('{"outcome":"committed","transaction":"t","results":{}}');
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
