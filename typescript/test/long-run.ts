// Calls a service for hours with five-minute tokens: `make drill NAME=long-run HOURS=2`.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { Auth, caller, protect } from "../src/index.ts";
import { Authority, freePort } from "./authority.ts";

const seconds = Number(process.env.HOURS ?? "2") * 3600;

test("no request is refused", async () => {
  const authority = new Authority();
  await authority.start();
  const port = await freePort();
  const url = `http://127.0.0.1:${port}/v1`;
  const guard = protect(url, "shop:read", { socket: await authority.service(url) });
  const server = createServer((request, response) => {
    void guard(request, response).then((passes) => {
      if (passes) response.end(String(caller(request).claims.jti));
    });
  }).listen(port, "127.0.0.1");
  const { socket } = await authority.agent(`${url} shop:read`, "5m");

  const auth = new Auth(url, "shop:read", { socket });
  const tokens = new Set<string>();
  const end = performance.now() + seconds * 1000;
  while (performance.now() < end) {
    const answer = await auth.fetch(url);
    const text = await answer.text();
    assert.equal(answer.status, 200, `after ${tokens.size} tokens: ${text}`);
    tokens.add(text);
    await pause(1000);
  }
  assert(tokens.size >= seconds / 300);
  console.log(`${tokens.size} tokens in ${seconds} s`);
  await authority.end();
  server.close();
  server.closeAllConnections();
});
