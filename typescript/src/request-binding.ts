// What clients and services must agree on for tokens that are bound to one request.

import { base64url } from "jose";
import { parseObject } from "./transport.ts";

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

export async function sha256(data: string | Uint8Array): Promise<string> {
  const bytes = typeof data === "string" ? new TextEncoder().encode(data) : new Uint8Array(data);
  return base64url.encode(new Uint8Array(await crypto.subtle.digest("SHA-256", bytes)));
}

/** Caches whether a JWT header marks a request-bound token. A cluster has few distinct headers. */
const boundHeaders = new Map<string, boolean>();

/** Whether the token says that it is bound to a request. This does not verify the token. */
export function isRequestBound(token: string): boolean {
  const header = token.slice(0, Math.max(token.indexOf("."), 0));
  const known = boundHeaders.get(header);
  if (known !== undefined) return known;
  if (boundHeaders.size >= 64) boundHeaders.clear();
  const isBound = part(header, 0).typ === "transaction+jwt";
  boundHeaders.set(header, isBound);
  return isBound;
}

/** Whether a verified token is of the required kind. */
export function satisfies(token: string, required: PerRequest | undefined): boolean {
  if (!required) return true;
  return (
    isRequestBound(token) && (required === "request_bound" || Object(claimsOf(token).request).once === true)
  );
}

/** Decodes a token's claims, without verifying the token. */
export function claimsOf(token: string): Record<string, unknown> {
  return part(token, 1);
}

function part(token: string, index: number): Record<string, unknown> {
  try {
    return parseObject(base64url.decode(token.split(".")[index] ?? ""));
  } catch {
    return {};
  }
}
