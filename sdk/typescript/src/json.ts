/** JSON whose numbers keep their digits. The cluster and other languages have more of them than a `number` holds. */

import { UsageError } from "./errors.ts";

/** Writes a `bigint` as a number, and refuses a `number` that may have been rounded already. */
export function stringify(value: unknown): string {
  const text = JSON.stringify(value, (name, member: unknown) => {
    if (typeof member === "bigint") return JSON.rawJSON(String(member));
    if (typeof member !== "number" || Math.abs(member) <= Number.MAX_SAFE_INTEGER) return member;
    throw new UsageError(
      `${name ? `the member ${JSON.stringify(name)}` : "the value"} is NaN, or too large for a number to hold all its ` +
        "digits: use a bigint, JSON.rawJSON or a string",
    );
  });
  return text ?? "null";
}

/** Where a `number` would be rounded, an integer becomes a `bigint`, and anything else a `JSON.rawJSON`. */
export function parse(text: string): unknown {
  return JSON.parse(text, (_, value: unknown, { source = "" }: { source?: string } = {}) => {
    if (typeof value !== "number") return value;
    if (/^-?\d+$/.test(source)) return Number.isSafeInteger(value) ? value : BigInt(source);
    return significantDigits(source) === significantDigits(String(value)) ? value : JSON.rawJSON(source);
  });
}

/** Parses JSON that is only passed on, so each number keeps its text. */
export function verbatim(text: string): unknown {
  return JSON.parse(text, (_, value: unknown, { source = "" }: { source?: string } = {}) =>
    typeof value === "number" ? JSON.rawJSON(source) : value,
  );
}

function significantDigits(number: string): string {
  return /[1-9](\d*[1-9])?/.exec(number.replace(/\.|e.*/gi, ""))?.[0] ?? "";
}
