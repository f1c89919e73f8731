/** What is refused before anything is sent. No test here opens a connection. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { drizzle } from "../src/drizzle/pg.ts";
import { Client, middleware, UsageError } from "../src/index.ts";
import { createPool } from "../src/mysql2.ts";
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

test("no error repeats a value that may be a secret", async (t) => {
  const url = "https://ann:hunter2@127.0.0.1:7101";
  const pem = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----";
  const mistakes = {
    coordinators: () => new Client({ coordinators: url }),
    cluster: () => middleware({ cluster: url }),
    certificates: () => new Client({ certificates: pem }),
    participant: () => new Pool({ participant: url }),
    uri: () => createPool({ participant: "stock", uri: "mysql://ann:hunter2@127.0.0.1:port/shop" }),
    key: () => new Client().submit({}, { key: pem }),
    flag() {
      process.env.UNANIMO_ALLOW_PLAIN_TEXT = url;
      t.after(() => delete process.env.UNANIMO_ALLOW_PLAIN_TEXT);
      return new Client();
    },
  };
  const careless = [];
  for (const [name, mistake] of Object.entries<() => unknown>(mistakes)) {
    const error = await Promise.try(mistake).catch((error: unknown) => error);
    if (!(error instanceof UsageError) || inspect(error).includes("hunter2")) careless.push(name);
  }
  assert.deepEqual(careless, []);
});
