// Sends requests to the nodes, and fails over between their URLs.

import { Unavailable } from "./errors.ts";
import { UNAVAILABLE_MS } from "./minting.ts";
import { httpUrl } from "./service.ts";
import { type Answer, parseObject } from "./transport.ts";
import { now, pause } from "./waiting.ts";

export const ATTEMPT_MS = 2000;

/** A POST, or a GET if it has no body. */
export interface Message {
  headers?: Record<string, string>;
  body?: string;
}

/** Sends one HTTP request, without retrying or following redirects. */
export type Send = (url: string, message: Message, timeoutMs: number) => Promise<Answer>;

export const sendWithFetch: Send = async (url, message, timeoutMs) => {
  const method = message.body ? "POST" : "GET";
  const signal = AbortSignal.timeout(timeoutMs);
  const response = await fetch(url, { ...message, method, redirect: "manual", signal });
  const { status, headers } = response;
  return { status, headers: Object.fromEntries(headers), said: parseObject(await response.arrayBuffer()) };
};

export class Nodes {
  readonly #urls: string[];
  readonly #send: Send;
  #current = 0;
  #issuer: string | undefined;

  constructor(urls: string | readonly string[], send: Send) {
    const given = String(urls).match(/[^,\s]+/g) ?? [];
    this.#urls = given.map((text) => {
      const url = httpUrl(text.includes("://") ? text : `https://${text}`);
      if (url?.protocol !== "https:" || url.href !== url.origin + url.pathname) {
        throw new TypeError("each URL in urls or CHANCERY_URL must look like https://HOST:PORT");
      }
      return url.href.replace(/\/$/, "");
    });
    if (given.length === 0) throw new TypeError("the cluster has no URL: set urls or CHANCERY_URL");
    this.#send = send;
  }

  /** The URL that the next request tries first. */
  get url(): string {
    return String(this.#urls[this.#current]);
  }

  /**
   * Returns a node's answer, or throws `Unavailable` after `deadline`. Calls `message` to build the request
   * for each attempt.
   */
  async ask(path: string, message: () => Message | Promise<Message>, deadline: number): Promise<Answer> {
    for (let attempt = 1; ; attempt++) {
      const sent = await message();
      const index = this.#current;
      const url = this.url + path;
      const timeoutMs = Math.ceil(Math.min(ATTEMPT_MS, Math.max(deadline - now(), 100)));
      let cause: unknown;
      try {
        const answer = await this.#send(url, sent, timeoutMs);
        if (answer.status < 500) return answer;
        cause = answer.said.error_description ?? `status ${answer.status}`;
      } catch (error) {
        cause = error instanceof Error ? (error.cause ?? error.message) : error;
      }
      // Switch to the next URL, unless a concurrent request that failed at the same node has already done so.
      if (this.#current === index) this.#current = (index + 1) % this.#urls.length;
      const waitMs =
        attempt < this.#urls.length ? 0 : Math.min(10 * 2 ** attempt, 500) * (0.5 + Math.random());
      if (now() + waitMs >= deadline) throw new Unavailable(`no node answers; ${url} failed last: ${cause}`);
      await pause(waitMs);
    }
  }

  async issuer(deadline = now() + UNAVAILABLE_MS): Promise<string> {
    if (this.#issuer) return this.#issuer;
    const { status, said } = await this.ask("/.well-known/oauth-authorization-server", () => ({}), deadline);
    if (typeof said.issuer !== "string") {
      const why = said.error_description ?? "check that the cluster's URLs lead to the nodes' API port";
      throw new Unavailable(`the request for the issuer URL returned ${status}: ${why}`);
    }
    this.#issuer = said.issuer;
    return said.issuer;
  }

  /** Discards the cached issuer URL, which an operator may have changed, so that it is fetched again. */
  forgetIssuer(): void {
    this.#issuer = undefined;
  }
}
