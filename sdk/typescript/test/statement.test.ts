import assert from "node:assert/strict";
import { test } from "node:test";
import { classify, type Statement, type Syntax } from "../src/sql/statement.ts";

const TABLE: [Syntax, string, Statement][] = [
  ["postgres", "BEGIN", { kind: "begin", readOnly: false }],
  ["postgres", "begin isolation level serializable read only", { kind: "begin", readOnly: true }],
  ["postgres", "set transaction isolation level serializable", { kind: "characteristics", readOnly: undefined }],
  ["postgres", "/* trace */ COMMIT; -- done", { kind: "commit" }],
  ["postgres", "/* a /* b */ c */ end work", { kind: "commit" }],
  ["postgres", "abort", { kind: "rollback" }],
  ["postgres", "rollback to savepoint a", { kind: "other" }],
  ["postgres", "rollback and chain", { kind: "forbidden" }],
  ["postgres", "set transaction read write", { kind: "characteristics", readOnly: false }],
  ["postgres", "set transaction read write; delete from t", { kind: "forbidden" }],
  ["postgres", "set local transaction_read_only = off", { kind: "forbidden" }],
  ["postgres", "prepare transaction 'a'", { kind: "forbidden" }],
  ["postgres", "select '--'; rollback; delete from t", { kind: "forbidden" }],
  ["postgres", "select '\\'; commit", { kind: "forbidden" }],
  ["postgres", "select e'\\'; commit', '; commit'", { kind: "other" }],
  ["postgres", "do $a$ begin perform $1; end $a$; select 1", { kind: "other" }],
  ["mysql", "start transaction with consistent snapshot", { kind: "begin", readOnly: false }],
  ["mysql", "# trace\ncommit", { kind: "commit" }],
  ["mysql", "/*!50000 commit */", { kind: "commit" }],
  ["mysql", "xa end 'a'", { kind: "forbidden" }],
  ["mysql", "select '\\'; commit'", { kind: "other" }],
];

for (const [syntax, text, expected] of TABLE) {
  test(`${syntax}: ${JSON.stringify(text)}`, () => assert.deepEqual(classify(text, syntax), expected));
}
