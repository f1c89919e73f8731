import assert from "node:assert/strict";
import { test } from "node:test";
import { failureReport, formatContext, isCallNumber, parseContext } from "../src/wire.ts";

// The header and the report are the examples of docs/reference/interactive.md.
const header = "1;shop;019aa5e2-3c00-7000-8000-000000000007;1763712005000;4870;3030720049b4b79f";
const transaction = "019aa5e2-3c00-7000-8000-000000000007";
const context = { cluster: "shop", transaction, deadline: "1763712005000", remainingMs: 4870 };

test("a context is read and written", () => {
  assert.deepEqual(parseContext(header), context);
  assert.equal(formatContext(context), header);
});

test("a context with any changed character is damaged", () => {
  for (let index = 0; index < header.length; index++) {
    const other = header[index] === "2" ? "3" : "2";
    assert.equal(parseContext(header.slice(0, index) + other + header.slice(index + 1)), undefined);
  }
});

test("a refusal is reported", () => {
  assert.equal(
    failureReport(context, "3.1", { cause: "refused", participant: "wallet", text: "no funds", value: '"NoFunds"' }),
    `3;shop;${transaction};wallet;refused;refused;3.1;no%20funds;%22NoFunds%22;b0ecc8f9f41c02b8`,
  );
});

test("a long text is cut between characters, and a long value is left out", () => {
  const failure = {
    cause: "refused",
    text: `;,%\n${"€".repeat(200)}`,
    value: JSON.stringify("x".repeat(511)),
  } as const;
  const [text = "", value] = failureReport(context, "1", failure).split(";").slice(7);
  assert.equal(decodeURIComponent(text), `;,%\n${"€".repeat(126)}`);
  assert.equal(value, "");
});

test("numbers of calls", () => {
  const deep = (parts: number) => Array(parts).fill(1).join(".");
  for (const number of ["1", "3.1", "4294967295", deep(16)]) assert.ok(isCallNumber(number), number);
  for (const number of ["", "1.", "1;2", "4294967296", deep(17)]) assert.ok(!isCallNumber(number), number);
});
