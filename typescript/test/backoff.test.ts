// How `Auth` handles throttles, stops and bad options.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { buffer, text } from "node:stream/consumers";
import { test } from "node:test";
import { Auth, Stopped, Throttled, TokenRefused, Unavailable } from "../src/index.ts";
import { endpoint, service } from "./fakes.ts";

/** A fake workload agent that echoes a request's parameters as the token. */
const { socket } = await endpoint(async (request, response) =>
  response.end(JSON.stringify({ access_token: await text(request) })),
);

/** A service that gives these answers, and then 200. */
async function answering(...answers: [status: number, retryAfter?: string][]) {
  const came: string[] = [];
  const url = await service(async (request, response) => {
    const [status, retryAfter] = answers.shift() ?? [200];
    came.push(await text(request));
    response.writeHead(status, retryAfter ? { "retry-after": retryAfter } : {}).end();
  });
  return { url, came };
}

const stream = () => ({ method: "POST", body: new Blob(["once"]).stream(), duplex: "half" }) as const;

test("a 429 is retried with the same body", async () => {
  const { url, came } = await answering([429, "0"], [401], [429, new Date(0).toUTCString()]);
  assert.equal((await new Auth(url, "", { socket }).fetch(url, { method: "POST", body: "a" })).status, 200);
  assert.deepEqual(came, ["a", "a", "a", "a"]);
});

test("the caller gets a 429 that cannot be waited out or repeated", async () => {
  const { url, came } = await answering([429], [429, "0"], [429, "3600"]);
  const auth = new Auth(url, "", { socket });
  for (const init of [{}, stream(), {}]) assert.equal((await auth.fetch(url, init)).status, 429);
  assert.equal(came.length, 3);
  assert.equal((await auth.fetch(url)).status, 200);
});

test("a 429 holds back later calls of the same caller, until their signal is aborted", async () => {
  const { url, came } = await answering([429, "3600"]);
  assert.equal((await new Auth(url, "", { socket, maxWaitMs: 0 }).fetch(url)).status, 429);
  const patient = new Auth(url, "", { socket, maxWaitMs: Infinity });
  const giveUp = new AbortController();
  const held = patient.fetch(url, { signal: giveUp.signal });
  assert.equal((await patient.fetch(url, { subjectToken: "of-someone-else" })).status, 200);
  giveUp.abort(new Error("enough"));
  await assert.rejects(held, /enough/);
  assert.equal(came.length, 2);
});

test("a throttled mint is retried, or throws Throttled", async () => {
  const waits = ["0", "120"];
  const { socket } = await endpoint((_, response) =>
    response.writeHead(429, { "retry-after": waits.shift() }).end('{"reason":"RATE_LIMITED"}'),
  );
  const error = await new Auth("https://shop.example", "", { socket }).token().catch((it) => it);
  assert(error instanceof Throttled && error instanceof Unavailable);
  assert.deepEqual([error.retryAfter, error.reason], [120, "RATE_LIMITED"]);
});

test("a 401 that cannot be repeated is returned, unless a stop caused it", async () => {
  let refusal = {};
  const { socket } = await endpoint(async (request, response) => {
    if ((await text(request)).includes("refused=")) response.writeHead(403).end(JSON.stringify(refusal));
    else response.end('{"access_token":"a"}');
  });
  const { url } = await answering([401], [401]);
  const auth = new Auth(url, "", { socket });
  assert.equal((await auth.fetch(url, stream())).status, 401);
  refusal = { stopped: true, reason: "OWNER_SUSPENDED" };
  const error = await auth.fetch(url, stream()).catch((it) => it);
  assert(error instanceof Stopped && error instanceof TokenRefused);
  assert.equal(error.reason, "OWNER_SUSPENDED");
});

test("a token is bound to the bytes that are sent, and to the service's own origin", async () => {
  const origin = await service(async (request, response) => {
    const asked = new URLSearchParams(request.headers.authorization);
    const body = await buffer(request);
    const hasHash =
      asked.get("request_body_sha256") === createHash("sha256").update(body).digest("base64url");
    const boundary = request.headers["content-type"]?.split("boundary=")[1] ?? "";
    response.end(
      `${asked.get("request_method")} ${asked.get("request_url")} ${hasHash && body.includes(boundary)}`,
    );
  });
  const auth = new Auth("https://Shop.example:443/v1", "", { socket, origin, perRequest: "request_bound" });
  const form = new FormData();
  form.set("a", "b");
  const url = `${origin}/a b?c=d#e`;
  for (const response of [
    await auth.fetch(url, { method: "post", body: form }),
    await auth.fetch(url, stream()),
    await auth.fetch(new Request(url, { method: "POST", body: form })),
    await auth.fetch(url, { method: "POST" }),
  ]) {
    assert.equal(await response.text(), "POST https://shop.example/a%20b?c=d true");
  }
  await assert.rejects(auth.token(), /name the request/);
});

test("an empty option never yields a wider token", async () => {
  const url = "https://shop.example";
  const bad: object[] = [
    { subjectToken: "" },
    { subjectToken: undefined },
    { tools: [] },
    { tools: [""] },
    { tools: "pay" },
    { perRequest: "single-use" },
  ];
  for (const options of bad) assert.throws(() => new Auth(url, "", options), TypeError);
  await assert.rejects(new Auth(url, "", { socket, subjectToken: () => "" }).token(), TypeError);
});
