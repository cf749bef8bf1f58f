// What happens when an endpoint is slow, or set up in the wrong way. It is imitated.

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

/** The first line about a token in force; the connection stays open. */
function isInForce(response: ServerResponse): void {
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
    // The service has to notice it, too, before the endpoint answers.
    await until(() => isIdle(front), "the end of the connection");
    const question = questions.at(-1);
    assert(question);
    isInForce(question);
    await until(() => admitted === round, "the end of the check");
  }
  await until(() => isIdle(server), "the end of the endpoint's connections");
});

test("what was done before a redirect is not done again", async () => {
  const { socket } = await endpoint((_, response) => response.end('{"access_token":"a"}'));
  const port = await freePort();
  const came: string[] = [];
  // The service pays, and the page to which it leads wants another login.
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

test("the log says what is wrong with the service, and its callers may try again", async () => {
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

/** A service that stops to serve as soon as a client has hung up during its work. */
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

test("a process can end although a client hung up", { timeout: 60_000 }, async ({ signal }) => {
  const { socket } = await endpoint((request, response) =>
    request.url === "/verify" ? isInForce(response) : response.writeHead(404).end(),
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

test("whoever gives up does not wait for a token", { timeout: 10_000 }, async () => {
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

test("nobody is told of an issuer that is not known yet", async () => {
  const { socket } = await endpoint((_, response) => response.end('{"issuer":null}'));
  const port = await freePort();
  await serve(port, protect(URL_OF_SERVICE, "", { socket, log: () => {} }));
  // Clients keep what they are told for minutes.
  const told = await fetch(`http://127.0.0.1:${port}/.well-known/oauth-protected-resource/v1`);
  assert.equal(told.status, 503);
});
