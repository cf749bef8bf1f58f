// A throttle counts every call of a batch.

import assert from "node:assert/strict";
import { test } from "node:test";
import { protect } from "../src/index.ts";
import { until } from "./authority.ts";
import { acceptingEndpoint, payment, post, service } from "./fakes.ts";

const mcp = { accept: "text/event-stream" };
const batch = `[${[1, 2, 3].map((amount) => payment(amount))}]`;

async function start() {
  const fake = await acceptingEndpoint();
  const options = { socket: fake.socket, maxBodyBytes: 1000, log: () => {} };
  const guard = protect("https://shop.example/mcp", "", options);
  return { ...fake, origin: await service(guard.wrap((_, response) => response.end())) };
}

for (const [answer, status, reported] of [
  [204, 200, Array(3).fill("accepted")],
  [404, 503, Array(3).fill("refused STALE")],
  [429, 429, ["refused AGENT_THROTTLED"]],
  [503, 503, Array(3).fill("refused STALE")],
] as const) {
  test(`a batch gets ${status} if the workload agent answers ${answer}`, async () => {
    const { origin, throttle, calls } = await start();
    throttle.status = answer;
    for (const token of ["free", "limited"]) {
      const response = await post(origin, token, batch, mcp);
      assert.equal(response.status, status);
      if (status === 429) assert.equal(response.headers.get("retry-after"), "7");
    }
    assert.equal((await post(origin, "free", payment(1), mcp)).status, 200);
    assert.deepEqual(throttle.counts, [2, 2]);
    const expected = [...reported, ...reported, "accepted"].map((it) => `tools/call pay ${it}`);
    await until(() => calls().length >= expected.length, "the reports");
    assert.deepEqual(calls().sort(), expected.sort());
  });
}

test("an MCP request that cannot be read counts as a large batch", async () => {
  const { origin, throttle } = await start();
  throttle.status = 429;
  for (const [body, headers] of [
    [batch + " ".repeat(1000), {}],
    [batch, { "content-type": "application/json; charset=latin1" }],
    [batch, { "content-encoding": "br" }],
  ] as const) {
    assert.equal((await post(origin, "free", body, { ...mcp, ...headers })).status, 429);
  }
  assert.deepEqual(throttle.counts, [99, 99, 99]);
});
