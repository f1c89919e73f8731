/** Serves calls of a transaction in Express. It needs only the types of `node:http`. */

import type { IncomingMessage, ServerResponse } from "node:http";
import { JoinError, Refusal, UsageError } from "./errors.ts";
import { stringify } from "./json.ts";
import { outside, Scope } from "./scope.ts";
import { clusterName, type Settings } from "./settings.ts";
import * as wire from "./wire.ts";

type Next = (error?: unknown) => void;

const TAKEN = [wire.CONTEXT, wire.CALL, wire.PATH];
const REDIRECTS = [301, 302, 303, 307, 308];
const scopes = new WeakMap<IncomingMessage, Scope>();

/** Runs the later handlers within the request's transaction, if it has one, and reports their work in the reply. */
export function middleware(settings: Pick<Settings, "cluster"> = {}) {
  const cluster = clusterName(settings);
  return (request: IncomingMessage, response: ServerResponse, next: Next): void => {
    const known = scopes.get(request);
    if (known) return void known.run(next);
    if (request.headers[wire.CONTEXT] === undefined) return void outside(next);

    const [header = "", number = "", path] = takeHeaders(request);
    const context = wire.parseContext(header);
    const reject = (cause: string, detail: string) => sendProblem(response, 400, { cause, effect: "none", detail });
    if (!context) {
      reject("failed", `the context is damaged: pass the header ${wire.CONTEXT} on unchanged`);
    } else if (context.cluster !== cluster) {
      reject("failed", `the context is of the cluster ${context.cluster}, not of ${cluster}: check UNANIMO_CLUSTER`);
    } else if (context.remainingMs === 0) {
      reject("deadline", "the context has expired: give the transaction a timeout whose deadline covers all calls");
    } else if (!wire.isCallNumber(number)) {
      reject("failed", `the call's number is missing or damaged: pass the header ${wire.CALL} on unchanged`);
    } else {
      const scope = new Scope(context, { number, path });
      scopes.set(request, scope);
      // The socket emits the body's events, so a parser that goes on from one would lose the scope.
      const emit = request.emit.bind(request) as (...event: unknown[]) => boolean;
      request.emit = (...event: unknown[]) => scope.run(() => emit(...event));
      response.once("close", () => scope.close());
      reportOnReply(response, scope, number);
      scope.run(next);
    }
  };
}

/**
 * Aborts the transaction of a handler that has thrown, whatever status later error handlers choose, and answers a
 * refusal with 409. It belongs after the routes, and before the application's own error handlers.
 */
export function errorHandler() {
  return (error: unknown, request: IncomingMessage, response: ServerResponse, next: Next): void => {
    scopes.get(request)?.fail({ cause: "", text: describeForCaller(error) });
    if (error instanceof Refusal && !response.headersSent) {
      const problem = { cause: "refused", effect: "abort", detail: error.message, refusal: error.value };
      sendProblem(response, error.status, problem);
    } else {
      next(error);
    }
  };
}

/** The text of a foreign exception may hold data that the caller must not see. */
function describeForCaller(error: unknown): string {
  if (error instanceof JoinError || error instanceof UsageError) return error.message;
  return `the handler has thrown ${error instanceof Error ? error.constructor.name : typeof error}: see the service's log`;
}

/** Removes the headers from all views of the request, so that a copy of them carries no context. */
function takeHeaders(request: IncomingMessage): (string | undefined)[] {
  // Node computes both views from `rawHeaders` on first use, which has to happen before that list shrinks.
  const { headers, headersDistinct } = request;
  const values = TAKEN.map((name) => headers[name]?.toString());
  for (const name of TAKEN) {
    delete headers[name];
    delete headersDistinct[name];
  }
  request.rawHeaders = omitPairs(request.rawHeaders, TAKEN);
  return values;
}

function omitPairs<T>(flat: T[], names: string[]): T[] {
  return flat.filter((_, index) => !names.includes(String(flat[index - (index % 2)]).toLowerCase()));
}

/** Every way to begin a reply passes `writeHead`. */
function reportOnReply(response: ServerResponse, scope: Scope, number: string): void {
  const writeHead = response.writeHead.bind(response) as (...args: unknown[]) => ServerResponse;
  response.writeHead = (...args: unknown[]) => {
    // A client that follows a redirect discards its reports, and would commit without this call's work.
    if (scope.steps.length > 0 && REDIRECTS.includes(Number(args[0]))) {
      const text = "a handler that has joined or made a call cannot redirect: reply with another status";
      scope.fail({ cause: "failed", text });
      args.splice(0, typeof args[1] === "string" ? 2 : 1, 500, "Internal Server Error");
    }
    if (!response.headersSent) response.setHeader(wire.BRANCH, closeAndReport(scope, number).join(","));
    return writeHead(...args.map(omitBranch));
  };
}

/** A handler that passes on the headers of another service's reply must not replace this one's reports. */
function omitBranch(argument: unknown): unknown {
  if (typeof argument !== "object" || argument === null) return argument;
  if (Array.isArray(argument)) return omitPairs(Array.isArray(argument[0]) ? argument.flat() : argument, [wire.BRANCH]);
  return Object.fromEntries(Object.entries(argument).filter(([name]) => name.toLowerCase() !== wire.BRANCH));
}

function closeAndReport(scope: Scope, number: string): string[] {
  scope.close();
  const { context, failure } = scope;
  const reports = scope.steps.flatMap((step) =>
    step.kind === "ticket"
      ? [wire.ticketReport(context, step.number, step.participant, step.ticket)]
      : [...(step.branch ? [step.branch] : []), wire.replyReport(context, step.number, step.status)],
  );
  if (failure) return [...reports, wire.failureReport(context, number, failure)];
  if (reports.length > 0) return reports;
  if (scope.onlyReads) return [wire.untouchedReport(context, number)];
  const text = "the handler has joined nothing: write in a transaction of Unanimo's pool, or call readOnly()";
  return [wire.failureReport(context, number, { cause: "", text })];
}

function sendProblem(response: ServerResponse, status: 400 | 409, fields: object): void {
  response.writeHead(status, { "content-type": "application/problem+json" });
  response.end(stringify({ status, title: response.statusMessage, ...fields }));
}
