/** The formats of the headers `unanimo-context`, `unanimo-call` and `unanimo-branch`. */

import { hash } from "node:crypto";

export const CONTEXT = "unanimo-context";
export const CALL = "unanimo-call";
export const PATH = "unanimo-path";
export const BRANCH = "unanimo-branch";

export const MAX_DEPTH = 16;
const MAX_TEXT_BYTES = 384;
const MAX_VALUE_BYTES = 512;

export interface Context {
  cluster: string;
  transaction: string;
  /** By the initiator's clock, and for logs only. */
  deadline: string;
  remainingMs: number;
}

/** Why a transaction has to abort. An empty cause leaves it to the status of the reply. */
export interface Failure {
  cause: "refused" | "busy" | "failed" | "deadline" | "";
  participant?: string | undefined;
  text: string;
  /** A refusal's value, as JSON. */
  value?: string | undefined;
}

function tagged(header: string, fields: readonly (string | number)[]): string {
  const text = fields.join(";");
  return `${text};${hash("sha256", `${header}\n${text}`).slice(0, 16)}`;
}

/** Returns nothing if the header is damaged. */
export function parseContext(header: string): Context | undefined {
  const match = /^(1;([^;]+);([\da-f-]{36});(\d+);(\d{1,14}));[\da-f]{16}$/.exec(header);
  if (!match) return undefined;
  const [, text = "", cluster = "", transaction = "", deadline = "", remaining] = match;
  if (tagged(CONTEXT, [text]) !== header) return undefined;
  return { cluster, transaction, deadline, remainingMs: Number(remaining) };
}

export function formatContext({ cluster, transaction, deadline, remainingMs }: Context): string {
  return tagged(CONTEXT, [1, cluster, transaction, deadline, remainingMs]);
}

export function isCallNumber(header: string): boolean {
  const parts = header.split(".");
  return parts.length <= MAX_DEPTH && parts.every((part) => /^[1-9]\d*$/.test(part) && Number(part) < 2 ** 32);
}

function report(form: number, { cluster, transaction }: Context, ...fields: (string | number)[]): string {
  return tagged(BRANCH, [form, cluster, transaction, ...fields]);
}

export function ticketReport(context: Context, call: string, participant: string, ticket: string): string {
  return report(4, context, participant, ticket, "joined", call);
}

export function replyReport(context: Context, call: string, status: number): string {
  return report(5, context, "", status, "replied", call);
}

export function untouchedReport(context: Context, call: string): string {
  return report(3, context, "", "", "untouched", call, "", "");
}

export function failureReport(context: Context, call: string, failure: Failure): string {
  const { participant = "", cause, text, value = "" } = failure;
  const room = new Uint8Array(MAX_TEXT_BYTES);
  const cut = room.subarray(0, new TextEncoder().encodeInto(text, room).written);
  // A part of a JSON value is worthless, so a long one is left out.
  const whole = Buffer.from(Buffer.byteLength(value) <= MAX_VALUE_BYTES ? value : "");
  return report(3, context, participant, cause, "refused", call, percentEncode(cut), percentEncode(whole));
}

function percentEncode(bytes: Uint8Array): string {
  return Buffer.from(bytes)
    .toString("latin1")
    .replace(/[^!-~]|[%,;"]/g, (byte) => `%${Buffer.from(byte, "latin1").toString("hex").toUpperCase()}`);
}
