// `protect` checks the body that the app will get, and the app can still read it.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { brotliCompressSync, gzipSync } from "node:zlib";
import express from "express";
import { caller, protect } from "../src/index.ts";
import { until } from "./authority.ts";
import { acceptingEndpoint, BOUND, payment, post, service } from "./fakes.ts";

const URL_OF_SERVICE = "https://shop.example/mcp";
const { socket, questions } = await acceptingEndpoint();
const logged: string[] = [];
const options = { socket, log: (message: string) => logged.push(message) };

/** Answers with the length of the body, which it reads with plain events. */
const counter = await service(
  protect(URL_OF_SERVICE, "", { ...options, maxBodyBytes: 300_000 }).wrap((request, response) => {
    if (request.url === "/ignore") return response.end();
    let length = 0;
    return request.on("data", (chunk) => (length += chunk.length)).on("end", () => response.end(`${length}`));
  }),
);

const small = payment(5);
const large = payment(6);
const type = (value: string) => ({ "content-type": value });
const gzip = { "content-encoding": "gzip" };
const padding = " ".repeat(300_000);

const bodies: Record<string, [status: number, body: string | Buffer, headers?: Record<string, string>]> = {
  "a call within the limit": [200, small, type("application/json; charset=UTF-8")],
  "a call that spans many chunks": [200, padding.slice(1000) + small],
  "a call above the limit": [403, large],
  "another tool": [403, payment(1, "refund")],
  "a call without parameters": [403, '{"method":"tools/call"}'],
  "another method": [200, '{"jsonrpc":"2.0","id":1,"method":"tools/list"}'],
  "a batch with one call above the limit": [403, `[${small},${large}]`],
  "an escaped method": [403, large.replace("tools/call", "tools\\/\\u0063all")],
  "a repeated argument": [400, small.replace('"amount"', '"amount":6,"\\u0061mount"')],
  "a repeated method": [400, large.replace(/}$/, ',"method":"ping"}')],
  "equal keys in different objects": [200, small.replace('"amount"', '"a":{"amount":"\\"}:"},"amount"')],
  "a prototype key": [400, `{"__proto__":${large}}`],
  "a byte order mark": [403, `\uFEFF${large}`, type("text/plain")],
  "JSON under another type": [403, `\n${large}`, type("text/plain")],
  "invalid JSON": [400, `${large},`],
  "invalid UTF-8": [400, Buffer.from(large.replace('"id":1', '"id":"\xff"'), "latin1"), type("text/plain")],
  "UTF-16": [415, Buffer.from(large, "utf16le"), type("application/json; charset=utf-16le")],
  "a second charset": [415, small, type("application/json; charset=utf-8; charset=utf-7")],
  "a compressed call within the limit": [200, gzipSync(small), gzip],
  "a compressed call above the limit": [403, gzipSync(large), gzip],
  "a false claim of compression": [400, large, gzip],
  "an unsupported compression": [415, brotliCompressSync(large), { "content-encoding": "br" }],
  "a body that is too large once inflated": [413, gzipSync(padding + large), gzip],
  "a body that is too large": [413, padding + large],
  "a large upload": [200, Buffer.alloc(1_000_000, "x"), type("application/octet-stream")],
  "text that begins like JSON": [200, "[info] started", type("text/plain")],
};

for (const [name, [status, body, headers]] of Object.entries(bodies)) {
  test(`${name}: ${status} with tool limits, 200 without`, async () => {
    const length = `${Buffer.byteLength(body)}`;
    const limited = await post(counter, "limited", body, headers);
    assert.equal(limited.status, status);
    if (status === 200) assert.equal(await limited.text(), length);
    const free = await post(counter, "free", body, { ...headers, accept: "text/event-stream" });
    assert.equal(await free.text(), length);
  });
}

/** Sends the headers, and the chunks once the token has been verified. */
async function sendLate(path: string, chunks: string[], agent?: Agent, before = async () => {}) {
  const asked = questions.length;
  const headers = { authorization: "Bearer limited", ...type("application/json") };
  const sent = request(counter + path, { method: "POST", headers, agent });
  const answered = once(sent, "response");
  sent.flushHeaders();
  await until(() => questions.length > asked, "the verification");
  await before();
  for (const chunk of chunks) await new Promise((resolve) => sent.write(chunk, resolve));
  sent.end();
  const [response] = await answered;
  return `${response.statusCode} ${await text(response)}`;
}

test("a chunked body is checked in full, and its connection stays usable", async () => {
  const agent = new Agent({ keepAlive: true, maxSockets: 1 });
  assert.equal(await sendLate("/", [], agent), "200 0");
  assert.equal(await sendLate("/", [...small], agent), `200 ${small.length}`);
  assert.match(await sendLate("/", [...large], agent), /^403 .*payment.amount.*from 0 to 5/);
  assert.match(await sendLate("/", [...Array(30).fill(padding), large], agent), /^413/);
  assert.equal(await sendLate("/ignore", [padding.slice(1000), small], agent), "200 ");
  assert.equal(await sendLate("/", [small], agent), `200 ${small.length}`);
  agent.destroy();
});

test("a body that arrives after a revocation is refused", async () => {
  const revoke = async () => {
    questions.at(-1)?.response.end('{"active":false,"reason":"AGENT_REVOKED"}\n');
    await until(() => logged.some((it) => it.includes("AGENT_REVOKED")), "the revocation");
  };
  assert.match(await sendLate("/", [small], undefined, revoke), /^401/);
});

test("a bound token is verified for the configured origin, the raw target and the raw body", async () => {
  const app = express().use(
    "/mcp",
    protect("https://Shop.example:443/bank/mcp", "", { socket, rootPath: "/bank" }),
  );
  app.use(express.json(), (request, response) => void response.json(request.body));
  const body = gzipSync(small);
  const response = await post(`${await service(app)}/mcp/a%2Fb?x=%20`, BOUND, body, gzip);
  assert.equal(await response.text(), small);
  const { method, url, body_sha256 } = questions.at(-1)?.body ?? {};
  assert.equal(`${method} ${url}`, "POST https://shop.example/bank/mcp/a%2Fb?x=%20");
  assert.equal(body_sha256, createHash("sha256").update(body).digest("base64url"));
  assert.equal((await post(counter, BOUND, padding + small)).status, 413);
});

test("after a body parser, the parsed body is checked, and a bound token gets a clear error", async () => {
  const app = express().use(express.json(), express.text(), protect(URL_OF_SERVICE, "", options));
  const origin = await service(app.use((_, response) => void response.end()));
  assert.equal((await post(origin, "limited", small)).status, 200);
  assert.equal((await post(origin, "limited", large)).status, 403);
  assert.equal((await post(origin, "limited", large, type("text/plain"))).status, 403);
  assert.equal((await post(origin, BOUND, small)).status, 500);
  assert.match(logged.at(-1) ?? "", /put protect\(\) before express.json\(\)/);
});

test("a handler's refusal is a 403 that names the limit", async () => {
  const guard = protect(URL_OF_SERVICE, "", { ...options, checkTools: false });
  const handler = async (request: object) =>
    caller(request).checkTool({ tool: "caf\u00e9\n", arguments: {} });
  for (const app of [express().set("env", "test").use(guard, handler), guard.wrap(handler)]) {
    const response = await post(await service(app), "limited", large);
    assert.equal(response.status, 403);
    assert.match(response.headers.get("www-authenticate") ?? "", /the tool `caf\?\?` is not allowed/);
  }
});
