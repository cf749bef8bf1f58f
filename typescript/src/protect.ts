import type { IncomingMessage, ServerResponse } from "node:http";
import { Admission, type Policy } from "./admission.ts";
import { Cors } from "./cors.ts";
import { Endpoint } from "./endpoint.ts";
import { NotAllowed, Stopped, Unavailable } from "./errors.ts";
import { pathOf } from "./evidence.ts";
import { Metadata, metadataDocument } from "./metadata.ts";
import { checkPerRequest, type PerRequest } from "./request-binding.ts";
import { Misconfigured, Refusal, send, unavailable } from "./responses.ts";
import { serviceUrl, words } from "./service.ts";

/** The MCP SDK's own limit. */
const DEFAULT_MAX_BODY_BYTES = 4 << 20;
/** Node streams buffer less than 1 GiB, and strings hold half of that. */
const LARGEST_MAX_BODY_BYTES = 256 << 20;

export interface ProtectOptions {
  /** Paths that need no token. */
  public?: readonly string[];
  /** Accept only tokens that are bound to their request, or only single-use ones. */
  require?: PerRequest;
  /** Set it to `false` if every MCP tool calls `checkTool` itself. */
  checkTools?: boolean;
  /** The largest body that is read to check a request-bound token or tool limits. The default is 4 MiB. */
  maxBodyBytes?: number;
  /** The path prefix that a reverse proxy removes from requests, such as `/bank`. */
  rootPath?: string;
  /** The origins of the web pages that may call the service, or `["*"]`. */
  corsOrigins?: readonly string[];
  /** The path of the workload agent's socket. Overrides CHANCERY_SOCKET. */
  socket?: string;
  /** Receives details that callers do not see: why a token could not be checked, and whose work stopped. */
  log?: (message: string) => void;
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
  const protection = new Protection(String(url), words(scopes), options);
  const guard: Guard = async (request, response, next) => {
    try {
      const mayPass = await protection.judge(request, response);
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
      answerRefusal(response, error);
    }
  };
  return Object.assign(guard, { wrap });
}

/** Answers a handler's `NotAllowed` or `Stopped`, and throws any other error. */
function answerRefusal(response: ServerResponse, thrown: unknown): void {
  // Node's APIs wrap the reason of a signal in an `AbortError`.
  const error = thrown instanceof Error && thrown.name === "AbortError" ? thrown.cause : thrown;
  if (!(error instanceof NotAllowed || error instanceof Stopped)) throw thrown;
  const body = { error: error.code || "access_denied", error_description: error.message };
  if (!response.headersSent)
    send(response, error.status, error instanceof NotAllowed ? error.headers : {}, body);
  else if (!response.writableEnded) response.destroy();
}

class Protection {
  readonly #policy: Policy;
  readonly #public: ReadonlySet<string>;
  readonly #endpoint: Endpoint;
  readonly #metadata: Metadata;
  readonly #cors: Cors;
  readonly #admission: Admission;

  constructor(resource: string, scopes: string, options: ProtectOptions) {
    const url = serviceUrl(resource);
    const { require, checkTools = true, maxBodyBytes = DEFAULT_MAX_BODY_BYTES } = options;
    const rootPath = (options.rootPath ?? "").replace(/\/$/, "");
    checkPerRequest("require", require);
    if (!Number.isInteger(maxBodyBytes) || maxBodyBytes < 1 || maxBodyBytes > LARGEST_MAX_BODY_BYTES) {
      throw new TypeError(`maxBodyBytes must be a whole number from 1 to ${LARGEST_MAX_BODY_BYTES}`);
    }
    if (rootPath && new URL(rootPath, url.origin).pathname !== rootPath) {
      throw new TypeError(`rootPath must be a path such as "/bank", not ${JSON.stringify(rootPath)}`);
    }
    const log = options.log ?? ((message) => console.error(`chancery: ${message}`));
    this.#policy = { resource, scopes, base: url.origin + rootPath, require, checkTools, maxBodyBytes, log };
    this.#public = new Set(options.public);
    this.#endpoint = new Endpoint(options.socket);
    this.#metadata = new Metadata(url, rootPath);
    this.#cors = new Cors(options.corsOrigins ?? [], log);
    this.#admission = new Admission(this.#endpoint, this.#policy);
  }

  async judge(request: IncomingMessage, response: ServerResponse): Promise<boolean> {
    if (this.#public.has(pathOf(request))) return true;
    const wantsMetadata = this.#metadata.isAskedFor(request);
    if (this.#cors.handle(request, response, wantsMetadata)) return false;
    try {
      if (!wantsMetadata) {
        await this.#admission.admit(request, response);
        return true;
      }
      const document = await metadataDocument(this.#endpoint, this.#policy.resource, this.#policy.scopes);
      send(response, 200, { "cache-control": "max-age=300" }, document);
    } catch (error) {
      const failure = wantsMetadata
        ? "cannot serve the protected resource metadata"
        : "a request was refused, since its token cannot be checked";
      this.#refuse(request, response, this.#refusalOf(error, failure));
    }
    return false;
  }

  #refusalOf(error: unknown, failure: string): Refusal | NotAllowed {
    if (error instanceof Refusal || error instanceof NotAllowed) return error;
    if (!(error instanceof Unavailable || error instanceof Misconfigured)) throw error;
    this.#policy.log(`${failure}: ${error.message}`);
    if (error instanceof Unavailable) return unavailable();
    return new Refusal(500, "server_error", "the service cannot check this request: see the service's log");
  }

  #refuse(request: IncomingMessage, response: ServerResponse, refusal: Refusal | NotAllowed): void {
    const headers = { ...refusal.headers };
    const challenge = headers["www-authenticate"];
    if (challenge) {
      const where = `resource_metadata="${this.#metadata.location(request)}"`;
      headers["www-authenticate"] = `${challenge}${challenge.includes("=") ? "," : ""} ${where}`;
    }
    send(response, refusal.status, headers, { error: refusal.code, error_description: refusal.message });
  }
}
