// Fake workload agents and services, for responses that real ones give rarely or slowly.

import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { after } from "node:test";
import { freePort } from "./authority.ts";

const directory = mkdtempSync(join(tmpdir(), "chancery-"));
const servers: Server[] = [];

after(() => {
  for (const server of servers) {
    server.close();
    server.closeAllConnections();
  }
  rmSync(directory, { recursive: true });
});

type Answer = (request: IncomingMessage, response: ServerResponse) => unknown;

export async function serve(at: string | number, answer: Answer): Promise<Server> {
  const server = createServer((request, response) => void answer(request, response));
  // Without `/lease`, the service uses `/verify`.
  server.on("upgrade", (_, socket) =>
    socket
      .on("error", () => {})
      .resume()
      .end("HTTP/1.1 404 -\r\n\r\n"),
  );
  servers.push(server);
  await once(typeof at === "string" ? server.listen(at) : server.listen(at, "127.0.0.1"), "listening");
  return server;
}

/** Starts a service with this handler, and returns its origin. */
export async function service(answer: Answer): Promise<string> {
  const port = await freePort();
  await serve(port, answer);
  return `http://127.0.0.1:${port}`;
}

/** Starts a fake workload agent with this handler. */
export async function endpoint(answer: Answer): Promise<{ socket: string; server: Server }> {
  const socket = join(directory, `${servers.length}.sock`);
  return { socket, server: await serve(socket, answer) };
}

export interface Batch {
  tokens: { resource: string; token: string; calls: Record<string, unknown>[] }[];
  dropped: number;
}

const LIMIT = { type: "tool_call", tool: "pay", arguments: { "payment.amount": { minimum: 0, maximum: 5 } } };

/** A workload agent that accepts every token. The token `limited` allows only payments of up to 5. */
export async function acceptingEndpoint() {
  const questions: { report: unknown; body: Record<string, unknown>; response: ServerResponse }[] = [];
  const batches: Batch[] = [];
  const throttle = { status: 204, counts: [] as unknown[] };
  const { socket } = await endpoint(async (request, response) => {
    if (request.url === "/identity") return response.end('{"issuer":"https://issuer.example"}');
    const body = (await json(request)) as Record<string, unknown>;
    if (request.url === "/calls") {
      batches.push(body as unknown as Batch);
      return response.writeHead(204).end();
    }
    if (request.url === "/throttle") {
      throttle.counts.push(body.count);
      return response.writeHead(throttle.status, { "retry-after": "7" }).end();
    }
    questions.push({ report: request.headers["chancery-report"], body, response });
    if (!body.token) return response.writeHead(401).end("{}");
    const claims = { sub: "buyer", scope: "read", ...(body.token === "limited" && { tool_calls: [LIMIT] }) };
    response.writeHead(200, { "content-type": "application/x-ndjson" });
    return response.write(`${JSON.stringify(claims)}\n`);
  });
  /** The reported calls, as `method tool outcome reason`. */
  const calls = () =>
    batches
      .flatMap((batch) => batch.tokens.flatMap((it) => it.calls))
      .map(({ method, tool, outcome, reason }) => [method, tool, outcome, reason].filter(Boolean).join(" "));
  return { socket, questions, batches, calls, throttle };
}

/** An unsigned token that says that it is bound to a request. */
export const BOUND = `${Buffer.from('{"typ":"transaction+jwt"}').toString("base64url")}.e30.x`;

export function payment(amount: number, name = "pay"): string {
  const params = { name, arguments: { payment: { amount } } };
  return JSON.stringify({ jsonrpc: "2.0", id: 1, method: "tools/call", params });
}

export function post(url: string, token: string, body: string | Buffer, more: Record<string, string> = {}) {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json", ...more };
  return fetch(url, { method: "POST", headers, body });
}
