// The protected resource metadata (RFC 9728), which tells clients where to get a token.

import type { IncomingMessage } from "node:http";
import type { Endpoint } from "./endpoint.ts";
import { Unavailable } from "./errors.ts";
import { pathOf } from "./evidence.ts";

const WELL_KNOWN = "/.well-known/oauth-protected-resource";

export class Metadata {
  readonly #url: URL;
  readonly #rootPath: string;
  readonly #path: string;

  constructor(url: URL, rootPath: string) {
    this.#url = url;
    this.#rootPath = rootPath;
    this.#path = WELL_KNOWN + (url.pathname === "/" ? "" : url.pathname);
  }

  isAskedFor(request: IncomingMessage): boolean {
    const path = pathOf(request);
    return path === this.#path || path === this.#mountPath(request) + this.#path;
  }

  /** Where clients get the document. Below a path prefix, only requests with that prefix arrive here. */
  location(request: IncomingMessage): string {
    return this.#url.origin + this.#rootPath + this.#mountPath(request) + this.#path;
  }

  /** The guard's mount path in Express. Clients influence it, so it must be a prefix of the service's path. */
  #mountPath({ baseUrl = "" }: IncomingMessage & { baseUrl?: string }): string {
    return `${this.#url.pathname}/`.startsWith(`${this.#rootPath}${baseUrl}/`) ? baseUrl : "";
  }
}

export async function metadataDocument(
  endpoint: Endpoint,
  resource: string,
  scopes: string,
): Promise<object> {
  const { said } = await endpoint.ask({ method: "GET", path: "/identity" }, 5000);
  if (!said.issuer) {
    const why = said.error_description ?? "the workload agent does not know the cluster's issuer yet";
    throw new Unavailable(String(why));
  }
  return {
    resource,
    authorization_servers: [said.issuer],
    bearer_methods_supported: ["header"],
    ...(scopes && { scopes_supported: scopes.split(" ") }),
  };
}
