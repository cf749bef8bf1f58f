// What `Auth` and `protect` need from a workload agent or from the nodes.

import type { Caller } from "./caller.ts";
import type { Evidence } from "./evidence.ts";
import type { Exchange } from "./exchange.ts";
import type { Mint } from "./minting.ts";
import type { Recorder } from "./request-report.ts";

export interface Answer {
  status: number;
  headers: Partial<Record<"dpop-nonce" | "retry-after" | "www-authenticate", string | undefined>>;
  said: Record<string, unknown>;
}

/** The body of `/verify`. */
export interface VerifyRequest extends Evidence {
  resource: string;
  scope: string;
  require: string | undefined;
}

/** The header that says that this process checks tool limits. Without it, they refuse a token. */
export function checksHeader(checksTools: boolean): Record<string, string> {
  return checksTools ? { "chancery-checks": "tools" } : {};
}

export interface Minter {
  /** Identifies the token source. Minters with the same `id` get tokens for the same agent. */
  readonly id: string;
  token(wanted: Mint): Promise<Answer>;
}

export interface Verifier {
  issuer(): Promise<string>;
  /**
   * Verifies a request's token. Returns the refusal, or else the caller, whose token is monitored for
   * revocation, and a recorder that reports its calls to the call log. `isRecorded` says that the
   * verification has already recorded an accepted call, and `isReused` that no node has seen it.
   */
  verify(
    question: VerifyRequest,
    exchange: Exchange,
    checksTools: boolean,
  ): Promise<Answer | { caller: Caller; recorder: Recorder; isRecorded?: boolean; isReused?: boolean }>;
  throttle(question: { resource: string; token: string; count: number }): Promise<Answer>;
  /** Returns a recorder for a call that was refused before its token was verified. */
  recorder(): Recorder;
}

const UTF8 = new TextDecoder("utf-8", { fatal: true });

/** Parses a JSON object. Returns an empty object for any other text. */
export function parseObject(json: string | Uint8Array | ArrayBuffer): Record<string, unknown> {
  try {
    const text = typeof json === "string" ? json : UTF8.decode(json);
    const value: unknown = JSON.parse(text);
    return typeof value === "object" && value !== null ? { ...value } : {};
  } catch {
    return {};
  }
}
