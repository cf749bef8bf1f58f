// Runtime-neutral interfaces for a request and its response, shared by the Node.js and Fetch entry points.
// Node's own objects satisfy them without an adapter.

import { Refusal } from "./responses.ts";
import type { ToolCall } from "./tool-limits.ts";

export interface Incoming {
  method?: string | undefined;
  /** The request target. */
  url?: string | undefined;
  headers: Partial<Record<HeaderName | "access-control-request-method", string | undefined>>;
  headersDistinct: Record<string, string[] | undefined>;
}

type HeaderName = "accept" | "authorization" | "content-encoding" | "origin" | "upgrade";

/** Tells when a call has ended. */
export interface Lifetime {
  readonly closed: boolean;
  readonly writableFinished: boolean;
  readonly statusCode: number;
  on(event: "close", listener: () => void): unknown;
}

export interface Outgoing extends Lifetime {
  appendHeader(name: string, value: string): unknown;
  setHeader(name: string, value: string): unknown;
  writeHead(status: number, headers?: Record<string, string>): { end(text?: string): unknown };
}

/** Reads a request's body without consuming it, so that the app can still read it. */
export interface Body {
  readonly isAbsent: boolean;
  /** Whether an earlier middleware has taken the bytes, or is taking them. */
  readonly isConsumed: boolean;
  /** Returns the first `length` bytes, or the whole body if it is shorter. */
  peek(length: number): Promise<Uint8Array>;
  whole(limit: number): Promise<Uint8Array>;
  /**
   * Decompresses gzip or deflate data as the app would. Throws a `RangeError` if the result exceeds `limit`
   * bytes.
   */
  unzip?(bytes: Uint8Array, limit: number): Promise<Uint8Array>;
}

export interface Exchange {
  request: Incoming;
  response: Lifetime;
  body: Body;
  /** The SHA-256 of the client's certificate. */
  certificate?: string | undefined;
  /** The tool call that the service states, or null for none. Without it, the body is searched for calls. */
  tool?: ToolCall | null;
  /** Keeps the runtime from cancelling work after the response has been sent, until `done` settles. */
  waitUntil?(done: Promise<void>): void;
}

export function tooLarge(limit: number): Refusal {
  const why = `with this token, the service must check the request's body, which may have at most ${limit} bytes`;
  return new Refusal(413, "invalid_request", why);
}
