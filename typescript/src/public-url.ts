// The URL by which clients know a service, whose path a proxy may strip from requests.

import { serviceUrl } from "./service.ts";

export class PublicUrl {
  readonly url: URL;
  /** The prefix that a proxy is known to strip, or empty. */
  readonly rootPath: string;
  readonly #path: string;

  constructor(url: string, rootPath = "") {
    this.url = serviceUrl(url);
    this.rootPath = rootPath.replace(/\/$/, "");
    this.#path = this.url.pathname.replace(/\/$/, "");
    if (this.rootPath && new URL(this.rootPath, this.url.origin).pathname !== this.rootPath) {
      throw new TypeError(`rootPath must be a path such as "/bank", not ${JSON.stringify(rootPath)}`);
    }
  }

  /**
   * The URL that the client requested, if `path` arrived.
   *
   * `claimed` is the unverified URL in the request's proof. It only decides whether the prefix was
   * stripped. Without `rootPath`, a path that has the prefix never gets it again, because a proof for
   * `/v1/v1/a` must not open `/v1/a`.
   */
  requested(path: string, claimed?: unknown): string {
    if (!this.rootPath && claimed === this.url.origin + path) return claimed;
    const prefix = this.rootPath || this.#path;
    const wanted = typeof claimed === "string" ? claimed.replace(/^[^/]*\/\/[^/?]*|\?.*/gs, "") : "";
    const isWhole = this.rootPath
      ? beginsWith(path, prefix) && beginsWith(path, wanted)
      : beginsWith(path, prefix) || !beginsWith(wanted, prefix);
    if (isWhole) return this.url.origin + path;
    // Both `/v1` and `/v1/` arrive as `/`.
    return this.url.origin + prefix + (path === "/" && wanted && beginsWith(prefix, wanted) ? "" : path);
  }

  /** Whether `path` is that of the URL, and ends in `/mcp`. */
  isMcp(path: string): boolean {
    const bare = path.replace(/\/$/, "");
    return this.#path.endsWith("/mcp") && [bare, this.rootPath + bare].includes(this.#path);
  }
}

/** Compares whole segments, whose percent-encoding a proxy may have changed. */
function beginsWith(path: string, prefix: string): boolean {
  const segments = path.split("/").map(decoded);
  return prefix.split("/").every((it, index) => decoded(it) === segments[index]);
}

function decoded(segment: string): string {
  return segment.replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(Number.parseInt(hex, 16)));
}
