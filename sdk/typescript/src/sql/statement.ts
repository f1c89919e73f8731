/** Tells from the first words of a statement whether it begins or ends an SQL transaction. It is no SQL parser. */

export type Statement =
  /** `begin` or `start transaction` */
  | { kind: "begin"; readOnly: boolean }
  /** `set transaction`, which has to precede a transaction's first query */
  | { kind: "characteristics"; readOnly: boolean | undefined }
  | { kind: "commit" }
  | { kind: "rollback" }
  /** Other control of transactions, such as `commit and chain` or `xa end`, or any of it among several statements */
  | { kind: "forbidden" }
  | { kind: "other" };

const CONTROL = /^(?:begin|start\s+transaction|commit|end|rollback|abort|prepare\s+transaction|xa)\b/;
const ACCESS_MODE = /^(?:re)?set\s+(?:(?:session|local)\s+)?transaction(?:_read_only\b|\s[\s\S]*\bread\s+write\b)/;
const SAVEPOINT = /^rollback\s+(?:(?:work|transaction)\s+)?to\b/;

/** Comments, and the quoted texts in which a semicolon or the start of a comment means nothing. */
const OPAQUE = {
  postgres:
    /--.*|\/\*[\s\S]*?\*\/|\be'(?:[^'\\]|\\[\s\S]|'')*'|'[^']*'|"[^"]*"|(?<![\w$])(\$(?:[a-z_]\w*)?\$)[\s\S]*?\1/g,
  // The server runs the content of a comment that begins with /*! or /*M!.
  mysql: /(?:--\s|#).*|\/\*m?!\d*|\/\*[\s\S]*?\*\/|\*\/|'(?:[^'\\]|\\[\s\S])*'|"(?:[^"\\]|\\[\s\S])*"|`[^`]*`/g,
};

export type Syntax = keyof typeof OPAQUE;

export function classify(text: string, syntax: Syntax): Statement {
  const statements = text
    .toLowerCase()
    .replace(OPAQUE[syntax], " ")
    .split(";")
    // PostgreSQL's comments nest, so the end of an outer one may be left.
    .map((statement) => statement.split("*/").at(-1)?.trim() ?? "")
    .filter(Boolean);
  const isControl = (statement: string) =>
    (CONTROL.test(statement) && !SAVEPOINT.test(statement)) || ACCESS_MODE.test(statement);
  const [first = ""] = statements;
  if (statements.length > 1) return { kind: statements.some(isControl) ? "forbidden" : "other" };

  const mode = /\bread\s+(only|write)\b/.exec(first)?.[1];
  if (/^set\s+transaction\b/.test(first))
    return { kind: "characteristics", readOnly: mode ? mode === "only" : undefined };
  if (/^(?:begin(?!\s+not\s+atomic)|start\s+transaction)\b/.test(first))
    return { kind: "begin", readOnly: mode === "only" };
  if (/^(?:commit|end)(?:\s+(?:work|transaction))?$/.test(first)) return { kind: "commit" };
  if (/^(?:rollback|abort)(?:\s+(?:work|transaction))?$/.test(first)) return { kind: "rollback" };
  return { kind: isControl(first) ? "forbidden" : "other" };
}
