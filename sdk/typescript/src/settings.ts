/**
 * Reads and checks the settings. An argument wins over its variable. No error repeats a malformed value, which may be a
 * secret in the wrong place.
 */

import { BlockList, isIPv6 } from "node:net";
import { UsageError } from "./errors.ts";

export interface Settings {
  /** The cluster's name. Default: `UNANIMO_CLUSTER`, or `dev`. */
  cluster?: string;
  /** The nodes, as `host:port`. Default: `UNANIMO_COORDINATORS`, or `127.0.0.1:7101`. */
  coordinators?: string | readonly string[];
  /** A folder with `ca.crt`, `tls.crt` and `tls.key`. Default: `UNANIMO_CERTIFICATES`, or plain text. */
  certificates?: string;
  /** Whether to reach other machines without a certificate. Default: `UNANIMO_ALLOW_PLAIN_TEXT`. */
  allowPlainText?: boolean;
}

export interface Address {
  host: string;
  port: number;
}

export interface Route {
  addresses: Address[];
  certificates: string | undefined;
}

const LOOPBACK = new BlockList();
LOOPBACK.addSubnet("127.0.0.0", 8);
LOOPBACK.addAddress("::1", "ipv6");

export function clusterName(settings: Pick<Settings, "cluster">): string {
  const name = settings.cluster || process.env.UNANIMO_CLUSTER || "dev";
  if (/^[\w.-]+$/.test(name)) return name;
  throw new UsageError("the cluster's name is malformed: use letters, digits and ._- in UNANIMO_CLUSTER");
}

export function route(settings: Settings): Route {
  const given = [settings.coordinators ?? []].flat().join(",");
  const addresses = (given || process.env.UNANIMO_COORDINATORS || "127.0.0.1:7101").split(",").map(parseAddress);
  const certificates = settings.certificates || process.env.UNANIMO_CERTIFICATES || undefined;
  const allowPlainText = settings.allowPlainText ?? parseFlag("UNANIMO_ALLOW_PLAIN_TEXT");
  const remote = addresses.find(({ host }) => !isLoopback(host));
  if (remote && !certificates && !allowPlainText) {
    throw new UsageError(
      `${remote.host} would be reached in plain text: set UNANIMO_CERTIFICATES, or UNANIMO_ALLOW_PLAIN_TEXT=true`,
    );
  }
  return { addresses, certificates };
}

function parseAddress(text: string, index: number): Address {
  const [, bracketed, name, port] = /^(?:\[([\da-f:.]+)\]|([\w.-]+)):(\d{1,5})$/i.exec(text.trim()) ?? [];
  const host = bracketed ?? name;
  if (!host || Number(port) < 1 || Number(port) > 65535) {
    throw new UsageError(
      `the address of coordinator ${index + 1} is malformed: write host:port in UNANIMO_COORDINATORS`,
    );
  }
  return { host, port: Number(port) };
}

function parseFlag(variable: string): boolean {
  const value = process.env[variable] || "false";
  if (value !== "true" && value !== "false") throw new UsageError(`${variable} is malformed: write true or false`);
  return value === "true";
}

function isLoopback(host: string): boolean {
  return host === "localhost" || LOOPBACK.check(host, isIPv6(host) ? "ipv6" : "ipv4");
}
