import { hash } from "node:crypto";
import type { IncomingMessage, ServerResponse } from "node:http";
import { TLSSocket } from "node:tls";
import { StreamBody } from "./body.ts";
import { findCaller } from "./caller.ts";
import { DirectVerifier } from "./direct-verifier.ts";
import { Protection, type ProtectionOptions } from "./protection.ts";
import { forRequest, refusalOfHandler, refuse } from "./responses.ts";
import { words } from "./service.ts";
import { clusterOf, WorkloadVerifier } from "./workload-agent.ts";

export interface ProtectOptions extends ProtectionOptions {
  /** The path of the workload agent's socket. Overrides CHANCERY_SOCKET. */
  socket?: string;
}

/**
 * Middleware that either admits a request or responds to it. Express calls it with `next`. With
 * `node:http`, handle the request only if the result is true.
 */
export type Guard = (
  request: IncomingMessage,
  response: ServerResponse,
  next?: (error?: unknown) => void,
) => Promise<boolean>;

export type Handler = (request: IncomingMessage, response: ServerResponse) => unknown;

export interface WrappingGuard extends Guard {
  /**
   * Returns a listener for `createServer` that calls `handler` for admitted requests. If the handler throws
   * `NotAllowed` or `Stopped`, the response is 403.
   */
  wrap(handler: Handler): Handler;
}

/**
 * Lets only requests with a token for `url` and `scopes` pass: `app.use(protect(url, scopes))`.
 *
 * Put it in front of the whole app, so that it can also serve the protected resource metadata
 * (RFC 9728). Get the caller with `caller(request)`, or with `caller(extra)` in an MCP tool. The
 * caller's `signal` is aborted when its token is revoked.
 */
export function protect(
  url: string | URL,
  scopes: string | readonly string[] = "",
  options: ProtectOptions = {},
): WrappingGuard {
  const protection = protectionOf(url, scopes, options);
  const guard: Guard = async (request, response, next) => {
    try {
      const body = new StreamBody(request, response);
      const mayPass = await protection.decide({
        request,
        response,
        body,
        certificate: certificateOf(request),
      });
      if (mayPass) next?.();
      return mayPass;
    } catch (error) {
      if (!next) throw error;
      next(error);
      return false;
    }
  };
  const wrap: WrappingGuard["wrap"] = (handler) => async (request, response) => {
    try {
      if (await guard(request, response)) await handler(request, response);
    } catch (error) {
      const refusal = refusalOfHandler(error);
      await findCaller(request)?.report();
      if (!response.headersSent) refuse(response, forRequest(request, refusal));
      else if (!response.writableEnded) response.destroy();
    }
  };
  return Object.assign(guard, { wrap });
}

/** @internal */
export function protectionOf(url: string | URL, scopes: string | readonly string[], options: ProtectOptions) {
  const cluster = clusterOf(options);
  return new Protection(String(url), words(scopes), options, sha256, (log) =>
    cluster ? new DirectVerifier(cluster, log) : new WorkloadVerifier(options.socket, log),
  );
}

function certificateOf({ socket }: IncomingMessage): string | undefined {
  const certificate = socket instanceof TLSSocket ? socket.getPeerCertificate()?.raw : undefined;
  return certificate && sha256(certificate);
}

/** @internal */
export function sha256(data: string | Uint8Array): string {
  return hash("sha256", data, "base64url");
}
