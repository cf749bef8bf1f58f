// Reaches the nodes with `node:https`, because `fetch` accepts neither custom root certificates nor a client
// certificate.

import dns from "node:dns";
import { Agent, request } from "node:https";
import type { LookupFunction } from "node:net";
import type { SecureContextOptions } from "node:tls";
import type { Send } from "./nodes.ts";
import { type Answer, parseObject } from "./transport.ts";

const MAX_ANSWER = 1 << 20;
/** How long an idle connection is kept. It is below the idle timeouts of common load balancers. */
const IDLE_MS = 30_000;

/**
 * Returns a `Send` that uses `node:https`. It calls `tls` for each new connection, to pick up changed
 * certificate files.
 */
export function sendWithHttps(tls: () => SecureContextOptions): Send {
  const failures = new Map<string, number>();
  /** Node.js tries the next address only if it cannot connect. After any other failure, start with another. */
  const lookup: LookupFunction = (host, options, done) =>
    dns.lookup(host, { ...options, all: true }, (error, found = []) => {
      const first = (failures.get(host) ?? 0) % found.length;
      done(error, [...found.slice(first), ...found.slice(0, first)]);
    });
  let agent = agentWith(tls);
  /**
   * Replaces the connection pool after a failure, because its other connections may be broken too, or use an
   * outdated client certificate.
   */
  const retire = (used: Agent, url: string) => {
    if (used !== agent) return;
    const { hostname } = new URL(url);
    failures.set(hostname, (failures.get(hostname) ?? 0) + 1);
    agent = agentWith(tls);
    used.keepSocketAlive = () => false;
    for (const socket of Object.values(used.freeSockets).flat()) socket?.destroy();
  };
  return (url, { headers = {}, body }, timeoutMs) =>
    new Promise<Answer>((resolve, reject) => {
      const used = agent;
      const fail = (error: Error) => {
        clearTimeout(timer);
        retire(used, url);
        reject(error);
      };
      const options = { agent, lookup, autoSelectFamily: true, method: body ? "POST" : "GET", headers };
      const sent = request(url, options, (response) => {
        const status = response.statusCode ?? 0;
        if (status === 401 || status >= 500) retire(used, url);
        const chunks: Buffer[] = [];
        let size = 0;
        response.on("error", fail);
        response.on("data", (chunk: Buffer) => {
          chunks.push(chunk);
          size += chunk.length;
          if (size > MAX_ANSWER) sent.destroy(new Error("the response is larger than 1 MiB"));
        });
        response.on("end", () => {
          clearTimeout(timer);
          resolve({ status, headers: response.headers, said: parseObject(Buffer.concat(chunks)) });
        });
      });
      const timer = setTimeout(() => sent.destroy(new Error("no answer in time")), timeoutMs);
      sent.on("error", fail).end(body);
    });
}

function agentWith(tls: () => SecureContextOptions): Agent {
  // Disable TLS session resumption, because a resumed session would keep the previous roots and client
  // certificate.
  const agent = new Agent({ keepAlive: true, maxCachedSessions: 0, timeout: IDLE_MS });
  const connect = agent.createConnection.bind(agent);
  agent.createConnection = (options, callback) => connect({ ...options, ...tls() }, callback);
  return agent;
}
