// The part of `protect` that the Node.js and Fetch API entry points share.

import { Admission, type Policy } from "./admission.ts";
import { type Caller, findCaller } from "./caller.ts";
import type { Cluster } from "./cluster.ts";
import { Cors } from "./cors.ts";
import { NotAllowed, Unavailable } from "./errors.ts";
import { pathOf } from "./evidence.ts";
import type { Exchange, Incoming, Outgoing } from "./exchange.ts";
import { Metadata, metadataDocument } from "./metadata.ts";
import { PublicUrl } from "./public-url.ts";
import { checkPerRequest, type PerRequest } from "./request-binding.ts";
import { forRequest, Misconfigured, Refusal, refuse, send, unavailable } from "./responses.ts";
import type { Verifier } from "./transport.ts";

/** The MCP SDK's own limit. */
const DEFAULT_MAX_BODY_BYTES = 4 << 20;
/** Node streams buffer less than 1 GiB, and strings hold half of that. */
const LARGEST_MAX_BODY_BYTES = 256 << 20;

export interface ProtectionOptions {
  /** Check tokens at the nodes, without a workload agent. */
  cluster?: Cluster;
  /** Paths that need no token. */
  public?: readonly string[];
  /** Accept only tokens that are bound to their request, or only single-use ones. */
  require?: PerRequest;
  /**
   * If `url` ends in `/mcp`, `protect` checks tool limits at that path. Other paths refuse tokens with such
   * limits. Set this to `false` only if every tool and route calls `checkTool` itself.
   */
  checkTools?: boolean;
  /** The largest body that is read to check a request-bound token or tool limits. The default is 4 MiB. */
  maxBodyBytes?: number;
  /** The prefix that a reverse proxy removes from requests, such as `/bank`, if it is not the path of `url`. */
  rootPath?: string;
  /** The origins of the web pages that may call the service, or `["*"]`. */
  corsOrigins?: readonly string[];
  /** Receives details that callers do not see: why a token could not be checked, and whose work stopped. */
  log?: (message: string) => void;
}

export class Protection {
  readonly #policy: Policy;
  readonly #public: ReadonlySet<string>;
  readonly #verifier: Verifier;
  readonly #metadata: Metadata;
  readonly #cors: Cors;
  readonly #admission: Admission;

  constructor(
    resource: string,
    scopes: string,
    options: ProtectionOptions,
    sha256: Policy["sha256"],
    verifier: (log: Policy["log"]) => Verifier,
  ) {
    const url = new PublicUrl(resource, options.rootPath);
    const { require, checkTools = true, maxBodyBytes = DEFAULT_MAX_BODY_BYTES } = options;
    checkPerRequest("require", require);
    if (!Number.isInteger(maxBodyBytes) || maxBodyBytes < 1 || maxBodyBytes > LARGEST_MAX_BODY_BYTES) {
      throw new TypeError(`maxBodyBytes must be a whole number from 1 to ${LARGEST_MAX_BODY_BYTES}`);
    }
    const log = options.log ?? ((message) => console.error(`chancery: ${message}`));
    this.#policy = { resource, scopes, url, require, checkTools, maxBodyBytes, log, sha256 };
    this.#public = new Set(options.public);
    this.#verifier = verifier(log);
    this.#metadata = new Metadata(url);
    this.#cors = new Cors(options.corsOrigins ?? [], log);
    this.#admission = new Admission(this.#verifier, this.#policy);
  }

  /** Decides one call, and records it. */
  async check(exchange: Exchange): Promise<Caller | Refusal> {
    const { request } = exchange;
    try {
      return await this.#admission.admit(exchange);
    } catch (error) {
      await findCaller(request)?.report();
      const refusal = this.#refusalOf(error, "a request was refused, since its token cannot be checked");
      return forRequest(request, refusal, this.#metadata.location(request));
    }
  }

  /**
   * Returns true if the request may reach the handler. Otherwise sends the response itself, and returns
   * false.
   */
  async decide(exchange: Exchange & { response: Outgoing }): Promise<boolean> {
    const { request, response } = exchange;
    if (this.#public.has(pathOf(request))) return true;
    const wantsMetadata = this.#metadata.isAskedFor(request);
    if (this.#cors.handle(request, response, wantsMetadata)) return false;
    if (wantsMetadata) {
      await this.#serveMetadata(request, response);
      return false;
    }
    const verdict = await this.check(exchange);
    if (verdict instanceof Refusal) refuse(response, verdict);
    return !(verdict instanceof Refusal);
  }

  async #serveMetadata(request: Incoming, response: Outgoing): Promise<void> {
    const { resource, scopes } = this.#policy;
    try {
      const document = metadataDocument(await this.#verifier.issuer(), resource, scopes);
      send(response, 200, { "cache-control": "max-age=300" }, document);
    } catch (error) {
      const refusal = this.#refusalOf(error, "cannot serve the protected resource metadata");
      refuse(response, forRequest(request, refusal));
    }
  }

  #refusalOf(error: unknown, failure: string): Refusal | NotAllowed {
    if (error instanceof Refusal || error instanceof NotAllowed) return error;
    if (!(error instanceof Unavailable || error instanceof Misconfigured)) throw error;
    this.#policy.log(`${failure}: ${error.message}`);
    if (error instanceof Unavailable) return unavailable();
    return new Refusal(500, "server_error", "the service cannot check this request: see the service's log");
  }
}
