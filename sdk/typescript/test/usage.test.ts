/** What is refused before anything is sent. No test here opens a connection. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { drizzle } from "../src/drizzle/pg.ts";
import { Pool } from "../src/pg.ts";
import { withPool } from "../src/prisma.ts";
import { route } from "../src/settings.ts";

test("plain text beyond loopback has to be allowed", () => {
  const coordinators = "127.0.0.2:1, [::1]:2,localhost:3";
  assert.equal(route({ coordinators, allowPlainText: false }).addresses.length, 3);
  const remote = `${coordinators},127.0.0.1.invalid:4`;
  assert.throws(() => route({ coordinators: remote, allowPlainText: false }), /UNANIMO_CERTIFICATES/);
  assert.equal(route({ coordinators: remote, allowPlainText: true }).addresses.length, 4);
});

test("an address is a host and a port", () => {
  for (const coordinators of ["localhost", "localhost:0", "localhost:65536", "http://localhost:1", "localhost:1,"]) {
    assert.throws(() => route({ coordinators }), /host:port/, coordinators);
  }
});

test("a participant's name fits into a header", () => {
  assert.throws(() => new Pool({ participant: "a;b" }), /no participant/);
});

test("caches and commit hooks are refused", () => {
  const pool = new Pool({ participant: "stock" });
  assert.throws(() => drizzle(pool, { cache: {} as never }), /cache/);
  assert.throws(() => withPool(pool, { contract: {}, middleware: [{ activityFinalized() {} }] }), /outbox/);
});
