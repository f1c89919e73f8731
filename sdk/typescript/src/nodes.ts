/**
 * Sends a request to the cluster: after 503, 429 or no answer it repeats the same bytes at the next node, until the
 * caller's time is up. It pins the cluster's identity.
 */

import { existsSync, readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";
import type { Duplex } from "node:stream";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { describe, Rejected, type Subject, Unknown, UsageError } from "./errors.ts";
import { parse, stringify } from "./json.ts";
import { type Address, route, type Settings } from "./settings.ts";

const IDENTITY = "unanimo-cluster-identity";
/** A node closes a connection that has been idle for 30 seconds. */
const KEEP_ALIVE = { keepAlive: true, timeout: 20_000 };
/** How much longer than a node's own timeout the client waits for its answer. */
const GRACE_MS = 1000;

export interface NodeRequest extends Subject {
  /** What follows `/v1/transactions`. */
  path: string;
  /** A request without a body is a GET. */
  body?: object;
  timeoutMs: number;
}

export interface Answer<T> {
  body: T;
  unapplied: string[];
}

interface Problem {
  reason?: string;
  effect?: string;
  detail?: string;
  retry_after_ms?: number;
}

/** Reads the files for each connection, so that a renewed certificate needs no restart. */
class CertificateAgent extends https.Agent {
  readonly #folder: string;

  constructor(folder: string) {
    super(KEEP_ALIVE);
    this.#folder = folder;
    this.#read();
  }

  override createConnection(options: https.RequestOptions, callback?: (error: Error | null, stream: Duplex) => void) {
    return super.createConnection({ ...options, ...this.#read() }, callback);
  }

  #read() {
    const remedy = "UNANIMO_CERTIFICATES has to name a folder with ca.crt, tls.crt and tls.key";
    // The value may be the content of a key, which the error of a read would repeat.
    if (!existsSync(this.#folder)) throw new UsageError(`the folder of the certificates does not exist: ${remedy}`);
    try {
      const read = (name: string) => readFileSync(join(this.#folder, name));
      return { ca: read("ca.crt"), cert: read("tls.crt"), key: read("tls.key") };
    } catch (cause) {
      throw new UsageError(`${describe(cause)}: ${remedy}`, { cause });
    }
  }
}

/** Exponential, with jitter. */
export function backoffMs(tries: number): number {
  return Math.min(10 * 2 ** tries, 500) * (0.5 + Math.random() / 2);
}

export class Nodes {
  readonly #addresses: Address[];
  readonly #agent: http.Agent;
  readonly #cluster: string;
  #preferred = 0;
  #identity: string | undefined;

  constructor(settings: Settings, cluster: string) {
    const { addresses, certificates } = route(settings);
    this.#addresses = addresses;
    this.#agent = certificates ? new CertificateAgent(certificates) : new http.Agent(KEEP_ALIVE);
    this.#cluster = cluster;
  }

  /** How long one node may take, so that a node that hangs leaves time for another. */
  shareMs(timeoutMs: number): number {
    return Math.ceil(timeoutMs / Math.min(this.#addresses.length, 2));
  }

  async send<T>(request: NodeRequest): Promise<Answer<T>> {
    const expiry = performance.now() + request.timeoutMs;
    const payload = request.body && stringify(request.body);
    let inDoubt = false;
    for (let tries = 0; ; tries++) {
      const index = this.#preferred;
      const address = this.#addresses[index] as Address;
      const waitMs = Math.min(this.shareMs(request.timeoutMs), Math.max(0, expiry - performance.now())) + GRACE_MS;
      let status = 0;
      let problem: Problem;
      try {
        const response = await this.#exchange(address, request, payload, Math.ceil(waitMs));
        const body = await text(response);
        if (response.statusCode === 200) return this.#accept(response, parse(body) as T);
        status = response.statusCode ?? 0;
        problem = parseProblem(response, body);
      } catch (error) {
        const unsent = (error as NodeJS.ErrnoException).code === "ECONNREFUSED";
        problem = { effect: unsent ? "none" : "unknown", detail: describe(error) };
      }
      // An error that is harmless for this copy says nothing about an earlier one.
      inDoubt ||= problem.effect !== "none";
      const detail = `${address.host}:${address.port}: ${problem.detail}`;
      if (problem.reason !== undefined && status !== 503 && status !== 429) {
        const rejection = new Rejected(problem.reason, detail);
        throw inDoubt ? new Unknown(detail, request, { cause: rejection }) : rejection;
      }
      this.#preferred = (index + 1) % this.#addresses.length;
      const pauseMs = problem.retry_after_ms ?? backoffMs(tries);
      if (performance.now() + pauseMs >= expiry) throw new Unknown(detail, request);
      await sleep(pauseMs);
    }
  }

  close(): void {
    this.#agent.destroy();
  }

  #accept<T>({ headers }: http.IncomingMessage, body: T): Answer<T> {
    this.#identity ??= headers[IDENTITY]?.toString();
    return { body, unapplied: headers["unanimo-unapplied"]?.toString().split(/\s*,\s*/) ?? [] };
  }

  #exchange(address: Address, { path, key }: NodeRequest, payload: string | undefined, waitMs: number) {
    const headers: http.OutgoingHttpHeaders = {};
    if (this.#identity !== undefined) headers[IDENTITY] = this.#identity;
    if (payload !== undefined) {
      headers["content-type"] = "application/json";
      // For printable ASCII, JSON's quoting is that of the header.
      if (key !== undefined) headers["idempotency-key"] = JSON.stringify(key);
    }
    const options = {
      ...address,
      method: payload === undefined ? "GET" : "POST",
      path: `/v1/transactions${path}`,
      headers,
      agent: this.#agent,
      signal: AbortSignal.timeout(waitMs),
    };
    return new Promise<http.IncomingMessage>((resolve, reject) => {
      // Only a node's certificate has this name, and it has it under whatever address the node is reached.
      const outgoing =
        this.#agent instanceof https.Agent
          ? https.request({ ...options, servername: `node.${this.#cluster}.unanimo` }, resolve)
          : http.request(options, resolve);
      outgoing.on("error", reject).end(payload);
    });
  }
}

/** An error without a node's `reason` is a proxy's, and counts as no answer. */
function parseProblem({ statusCode, headers }: http.IncomingMessage, body: string): Problem {
  if (headers["content-type"]?.startsWith("application/problem+json")) return JSON.parse(body) as Problem;
  const detail = `status ${statusCode}`;
  const seconds = Number(headers["retry-after"]);
  return seconds > 0 ? { detail, retry_after_ms: seconds * 1000 } : { detail };
}
