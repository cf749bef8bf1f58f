// What clients and services must agree on for tokens that are bound to one request.

import { createHash } from "node:crypto";

/** A token for one request. A request-bound token can be replayed until it expires; a single-use one cannot. */
export type PerRequest = "request_bound" | "single_use";

export function checkPerRequest(option: string, value: unknown): void {
  if (value !== undefined && value !== "request_bound" && value !== "single_use") {
    throw new TypeError(`${option} must be "request_bound" or "single_use", not ${JSON.stringify(value)}`);
  }
}

/** The URL in a token. HTTP clients differ in whether they send an empty query, so it is left out. */
export function boundUrl(origin: string, pathAndQuery: string): string {
  return origin + pathAndQuery.replace(/^([^?]*)\?$/, "$1");
}

export function sha256(bytes: string | Uint8Array): string {
  return createHash("sha256").update(bytes).digest("base64url");
}

/** Caches whether a JWT header marks a request-bound token. A cluster has few distinct headers. */
const boundHeaders = new Map<string, boolean>();

/** Whether the token says that it is bound to a request. This does not verify the token. */
export function isRequestBound(token: string): boolean {
  const header = token.slice(0, Math.max(token.indexOf("."), 0));
  const known = boundHeaders.get(header);
  if (known !== undefined) return known;
  if (boundHeaders.size >= 64) boundHeaders.clear();
  const isBound = part(header, 0)?.typ === "transaction+jwt";
  boundHeaders.set(header, isBound);
  return isBound;
}

/** Whether a verified token is of the required kind. */
export function satisfies(token: string, required: PerRequest | undefined): boolean {
  if (!required) return true;
  return isRequestBound(token) && (required === "request_bound" || part(token, 1)?.request?.once === true);
}

function part(token: string, index: number): { typ?: unknown; request?: { once?: unknown } } | undefined {
  try {
    return JSON.parse(Buffer.from(token.split(".")[index] ?? "", "base64url").toString());
  } catch {
    return undefined;
  }
}
