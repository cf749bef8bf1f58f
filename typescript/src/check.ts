// Checks a call without a web framework.

import { EventEmitter } from "node:events";
import type { Caller } from "./caller.ts";
import type { Body } from "./exchange.ts";
import { type ProtectOptions, protectionOf, sha256 } from "./protect.ts";
import type { Refusal } from "./responses.ts";
import type { ToolCall } from "./tool-limits.ts";

/** What is known about a call. A bearer token needs only `token`. */
export interface IncomingCall {
  /** The caller's token, without a scheme. */
  token?: string | undefined;
  /** The `Authorization` header, instead of `token`. */
  authorization?: string | undefined;
  /** The `DPoP` header. A proof is checked against `method` and `path`. */
  dpop?: string | undefined;
  method?: string | undefined;
  /** The request's path, with its query. */
  path?: string | undefined;
  /** The whole body, which a request-bound token is checked against. */
  body?: Uint8Array | undefined;
  /** The client's certificate in DER, for a certificate-bound token. */
  certificate?: Uint8Array | undefined;
  /** The tool that is called. Without it, a token with tool limits is refused. */
  tool?: ToolCall | undefined;
}

export type CheckOptions = Pick<ProtectOptions, "cluster" | "socket" | "require" | "rootPath" | "log">;

/**
 * Returns a function that decides and records a call, as `protect` does.
 *
 * To learn of a later revocation, take `caller.hold()` before the next `await`, and release it when the work
 * ends.
 */
export function checker(
  url: string | URL,
  scopes: string | readonly string[] = "",
  options: CheckOptions = {},
): (call: IncomingCall) => Promise<Caller | Refusal> {
  const protection = protectionOf(url, scopes, { ...options, checkTools: true });
  return async (call) => {
    checkTypes(call);
    const { token, dpop, method = "GET", path = "/", body, certificate, tool } = call;
    const authorization = call.authorization ?? (token && `${dpop ? "DPoP" : "Bearer"} ${token}`);
    const headersDistinct = { authorization: listOf(authorization), dpop: listOf(dpop) };
    const response = Object.assign(new EventEmitter(), {
      closed: false,
      writableFinished: true,
      statusCode: 200,
    });
    try {
      return await protection.check({
        request: { method, url: path, headers: { authorization }, headersDistinct },
        response,
        body: bodyOf(body),
        certificate: certificate && sha256(certificate),
        tool: tool ?? null,
      });
    } finally {
      setImmediate(() => Object.assign(response, { closed: true }).emit("close"));
    }
  };
}

function checkTypes(call: IncomingCall): void {
  if (typeof call !== "object") throw new TypeError("pass an object, such as { token } or { authorization }");
  for (const name of ["token", "authorization", "dpop", "method", "path"] as const) {
    if (typeof (call[name] ?? "") !== "string") throw new TypeError(`${name} must be a string`);
  }
  if (call.dpop && !(call.method && call.path)) throw new TypeError("with dpop, also pass method and path");
  if (call.tool && typeof call.tool.tool !== "string") {
    throw new TypeError("tool must be like { tool: NAME, arguments: { … } }");
  }
}

function listOf(header: string | undefined): string[] {
  return typeof header === "string" ? [header] : [];
}

/** A body that was not passed counts as consumed, so that no request-bound token is checked without it. */
function bodyOf(given: Uint8Array | undefined): Body {
  const bytes = async () => given ?? new Uint8Array();
  return { isAbsent: !given?.length, isConsumed: !given, peek: bytes, whole: bytes };
}
