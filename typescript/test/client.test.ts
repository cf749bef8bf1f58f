// How `Auth` adds tokens to requests, renews them and reports failures.

import assert from "node:assert/strict";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import { after, before, test } from "node:test";
import { Auth, caller, protect, Stopped, TokenRefused, Unavailable } from "../src/index.ts";
import { Authority, freePort } from "./authority.ts";

const authority = new Authority();
let url: string;
let service: string;
let server: Server | undefined;

before(async () => {
  await authority.start();
  const port = await freePort();
  url = `http://127.0.0.1:${port}/v1`;
  service = await authority.service(url);
  const guard = protect(url, "shop:read", { socket: service, public: ["/health"], log: () => {} });
  const serve = async (request: IncomingMessage, response: ServerResponse) => {
    if (!(await guard(request, response))) return;
    if (request.url === "/health") return void response.end("well");
    let size = 0;
    for await (const chunk of request) size += chunk.length;
    const { subject, actors, claims } = caller(request);
    response.end(JSON.stringify({ subject, actors, jti: claims.jti, size }));
  };
  server = createServer((request, response) => void serve(request, response)).listen(port, "127.0.0.1");
});

after(async () => {
  await authority.end();
  server?.close();
  server?.closeAllConnections();
});

test("requests keep succeeding as tokens expire", async () => {
  const { name, socket } = await authority.agent(`${url} shop:read`);
  const auth = new Auth(url, "shop:read", { socket });
  const seen = new Set<string>();
  while (seen.size < 4) {
    const answer = await auth.fetch(url);
    assert.equal(answer.status, 200);
    const { subject, jti } = (await answer.json()) as { subject: string; jti: string };
    assert.equal(subject, `spiffe://dev.internal/${name}`);
    seen.add(jti);
  }
});

test("a large body arrives whole", async () => {
  const { socket } = await authority.agent(`${url} shop:read`);
  const body = new Uint8Array(20_000_000);
  const answer = await new Auth(url, "", { socket }).fetch(url, { method: "POST", body });
  assert.equal(((await answer.json()) as { size: number }).size, body.length);
});

test("a refused request is retried with a new token, unless its body was consumed", async () => {
  const { socket } = await authority.agent(`${url} shop:read`);
  const came: string[] = [];
  const strict = createServer((request, response) => {
    came.push(request.headers.authorization ?? "");
    request.resume().on("end", () => response.writeHead(came.length === 1 ? 401 : 200).end());
  });
  const port = await freePort();
  await new Promise<void>((resolve) => strict.listen(port, "127.0.0.1", resolve));
  const origin = `http://127.0.0.1:${port}`;
  const auth = new Auth(url, "", { socket, origin });
  assert.equal((await auth.fetch(origin, { method: "POST", body: "again" })).status, 200);
  assert.equal(new Set(came).size, 2);

  came.length = 0;
  const body = new Blob(["once"]).stream();
  const gone = await auth.fetch(origin, { method: "POST", body, duplex: "half" });
  assert.equal(gone.status, 401);
  assert.equal(came.length, 1);
  strict.close();
  strict.closeAllConnections();
});

test("a service that is an agent acts for its caller", async (context) => {
  const first = await authority.agent(`${url} shop:read`, "5m");
  const { name, socket } = await authority.agent(`${url} shop:read`, "5m");
  const relay = createServer(
    protect(url, "", { socket: service }).wrap(async (request, response) => {
      const onward = new Auth(url, "", { socket, subjectToken: caller(request).token });
      response.end(await (await onward.fetch(url)).text());
    }),
  );
  context.after(() => relay.close());
  const port = await freePort();
  await new Promise<void>((resolve) => relay.listen(port, "127.0.0.1", resolve));
  const origin = `http://127.0.0.1:${port}`;
  const answer = await new Auth(url, "", { socket: first.socket, origin, mayAct: name }).fetch(origin);
  const { subject, actors } = (await answer.json()) as Record<string, unknown>;
  assert.deepEqual(
    [subject, actors],
    [`spiffe://dev.internal/${first.name}`, [`spiffe://dev.internal/${name}`]],
  );
});

test("a suspended agent gets an error that names the suspension", async () => {
  const { name, socket } = await authority.agent(`${url} shop:read`);
  authority.suspend(name);
  await assert.rejects(new Auth(url, "", { socket }).fetch(url), (error) => {
    assert(error instanceof TokenRefused);
    assert(error instanceof Stopped);
    assert.deepEqual([error.code, error.reason], ["access_denied", "AGENT_SUSPENDED"]);
    return true;
  });
});

test("a missing workload agent gives an error with instructions", async () => {
  const auth = new Auth(url, "", { socket: "/nowhere/workload.sock" });
  await assert.rejects(auth.token(), (error) => {
    assert(error instanceof Unavailable);
    assert.match(error.message, /chancery agent run NAME -- COMMAND/);
    return true;
  });
});

test("a token is never sent to another origin", async () => {
  await assert.rejects(new Auth(url).fetch("http://127.0.0.1:9/"), /use another Auth/);
  assert.throws(() => new Auth("shop.example"), /must begin with https/);
});

test("a request without a token is pointed to the resource metadata", async () => {
  const { origin } = new URL(url);
  assert.equal(await (await fetch(`${origin}/health`)).text(), "well");
  const refused = await fetch(url);
  const metadata = `${origin}/.well-known/oauth-protected-resource/v1`;
  assert.equal(refused.status, 401);
  assert.equal(refused.headers.get("www-authenticate"), `Bearer resource_metadata="${metadata}"`);
  const document = (await (await fetch(metadata)).json()) as Record<string, unknown>;
  assert.equal(document.resource, url);
  assert.deepEqual(document.scopes_supported, ["shop:read"]);
});

test("malformed headers and forged tokens get a client error", async () => {
  const ask = async (authorization: string) => (await fetch(url, { headers: { authorization } })).status;
  assert.equal(await ask("Bearer forged"), 401);
  assert.equal(await ask("Basic YTpi"), 401);
  assert.equal(await ask("Bearer"), 400);
});
