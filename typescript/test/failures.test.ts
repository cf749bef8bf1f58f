// Behavior with a slow or misconfigured workload agent, using a fake one.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { request, type Server, type ServerResponse } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { Auth, protect } from "../src/index.ts";
import { freePort, until } from "./authority.ts";
import { endpoint, serve } from "./fakes.ts";

const URL_OF_SERVICE = "https://ledger.example/v1";

/** Reports the token as valid, and leaves the connection open. */
function acceptToken(response: ServerResponse): void {
  response.writeHead(200, { "content-type": "application/x-ndjson" });
  response.write('{"active":true,"sub":"spiffe://dev.internal/billing"}\n');
}

test("a client that hangs up during the check leaves no connection behind", async () => {
  const questions: ServerResponse[] = [];
  const { socket, server } = await endpoint((request, response) =>
    request.url === "/verify" ? questions.push(response) : response.writeHead(404).end(),
  );
  const port = await freePort();
  const guard = protect(URL_OF_SERVICE, "", { socket, log: () => {} });
  let admitted = 0;
  const front = await serve(port, async (request, response) => {
    if (await guard(request, response)) admitted += 1;
  });
  const isIdle = (server: Server) =>
    new Promise<boolean>((resolve) => server.getConnections((_, count) => resolve(count === 0)));
  for (let round = 1; round <= 3; round++) {
    const asked = request({ port, host: "127.0.0.1", headers: { authorization: "Bearer a" } });
    asked.on("error", () => {}).end();
    await until(() => questions.length === round, "a question");
    asked.destroy();
    // The service must see the disconnect before the workload agent responds.
    await until(() => isIdle(front), "the end of the connection");
    const question = questions.at(-1);
    assert(question);
    acceptToken(question);
    await until(() => admitted === round, "the end of the check");
  }
  await until(() => isIdle(server), "the end of the endpoint's connections");
});

test("a request that ran before a redirect is not retried", async () => {
  const { socket } = await endpoint((_, response) => response.end('{"access_token":"a"}'));
  const port = await freePort();
  const came: string[] = [];
  // The service makes a payment, and redirects to a page that answers 401.
  await serve(port, (request, response) => {
    came.push(request.url ?? "");
    if (request.url === "/receipt") response.writeHead(401).end();
    else response.writeHead(request.url === "/pay" ? 303 : 307, { location: "/receipt" }).end();
  });
  const origin = `http://127.0.0.1:${port}`;
  const auth = new Auth(URL_OF_SERVICE, "", { socket, origin });
  for (const path of ["/pay", "/transfer"]) {
    came.length = 0;
    const answer = await auth.fetch(origin + path, { method: "POST", body: "5 EUR" });
    assert.equal(answer.status, 401);
    assert.deepEqual(came, [path, "/receipt"]);
  }
});

test("a misconfiguration is logged, and callers get a retryable error", async () => {
  const why = "start the endpoint with the profile of a service, too";
  let status = 0;
  const answer = (_: unknown, response: ServerResponse) =>
    response.writeHead(status).end(JSON.stringify({ error_description: why }));
  const { socket } = await endpoint(answer);
  const port = await freePort();
  const logged: string[] = [];
  const guard = protect(URL_OF_SERVICE, "", { socket, log: (message) => logged.push(message) });
  await serve(port, guard);
  for (status of [422, 500, 501, 503]) {
    const refused = await fetch(`http://127.0.0.1:${port}/`, { headers: { authorization: "Bearer a" } });
    assert.equal(refused.status, 503);
    assert.doesNotMatch(await refused.text(), /profile/);
    assert.match(logged.pop() ?? "", new RegExp(why));
  }
});

/** A service that closes its server when a client disconnects during a request. */
const ENDS = `
  import { createServer } from "node:http";
  import { protect } from "./src/index.ts";
  const [, socket, port] = process.argv;
  const guard = protect("${URL_OF_SERVICE}", "", { socket });
  const server = createServer(async (request, response) => {
    await guard(request, response);
    response.on("close", () => server.close().closeAllConnections()).write("begun");
  }).listen(Number(port), "127.0.0.1", () => console.log("ready"));
`;

test("a process can exit after a client disconnected", { timeout: 60_000 }, async ({ signal }) => {
  const { socket } = await endpoint((request, response) =>
    request.url === "/verify" ? acceptToken(response) : response.writeHead(404).end(),
  );
  const port = await freePort();
  const cwd = join(import.meta.dirname, "..");
  const service = spawn(process.execPath, ["--input-type=module-typescript", "-e", ENDS, socket, `${port}`], {
    cwd,
    signal,
    stdio: ["ignore", "pipe", "inherit"],
  });
  const ended = once(service, "exit");
  await once(service.stdout, "data");
  const hangUp = new AbortController();
  const headers = { authorization: "Bearer a" };
  await fetch(`http://127.0.0.1:${port}/`, { headers, signal: hangUp.signal });
  hangUp.abort();
  assert.deepEqual(await ended, [0, null]);
});

test("aborting a request ends its wait for a token", { timeout: 10_000 }, async () => {
  const { socket } = await endpoint(() => {});
  const auth = new Auth(URL_OF_SERVICE, "", { socket });
  const early = AbortSignal.abort(new Error("too late"));
  await assert.rejects(auth.fetch(URL_OF_SERVICE, { signal: early }), /too late/);
  const giveUp = new AbortController();
  const request = new Request(URL_OF_SERVICE, { signal: giveUp.signal });
  const answer = auth.fetch(request);
  giveUp.abort(new Error("enough"));
  await assert.rejects(answer, /enough/);
});

test("metadata is unavailable until the issuer is known", async () => {
  const { socket } = await endpoint((_, response) => response.end('{"issuer":null}'));
  const port = await freePort();
  await serve(port, protect(URL_OF_SERVICE, "", { socket, log: () => {} }));
  // Clients would cache incomplete metadata for minutes.
  const told = await fetch(`http://127.0.0.1:${port}/.well-known/oauth-protected-resource/v1`);
  assert.equal(told.status, 503);
});
