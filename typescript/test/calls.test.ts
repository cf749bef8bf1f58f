// Calls through `protect` reach the cluster's call log, and a throttle reaches the client.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Auth, protect } from "../src/index.ts";
import { Authority, freePort, until } from "./authority.ts";
import { payment, serve } from "./fakes.ts";

const authority = new Authority();
const headers = { "content-type": "application/json", accept: "application/json, text/event-stream" };
const statuses: number[] = [];
let url: string;

before(async () => {
  await authority.start();
  const port = await freePort();
  url = `http://127.0.0.1:${port}/mcp`;
  const guard = protect(url, "", { socket: await authority.service(url), log: () => {} });
  await serve(port, async (request, response) => {
    if (await guard(request, response)) response.end();
    statuses.push(response.statusCode);
  });
  await until(async () => (await fetch(url)).status === 401, "the service");
});
after(() => authority.end());

/** The numbers of an agent's calls in the call log, by method, tool and outcome. */
function logged(agent: string): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const it of JSON.parse(authority.run("calls", agent, "--each", "--output=json"))) {
    const key = `${it.method} ${it.tool} ${it.outcome}`;
    counts[key] = (counts[key] ?? 0) + it.count;
  }
  return counts;
}

test("calls with one token are counted by tool and outcome", async () => {
  const { name, socket } = await authority.agent(`${url} pay tool=pay(payment.amount<=5)`, "5m");
  const auth = new Auth(url, "", { socket });
  for (let number = 0; number < 100; number++) {
    const response = await auth.fetch(url, { method: "POST", headers, body: payment(number % 10) });
    assert.equal(response.status, number % 10 <= 5 ? 200 : 403, await response.text());
  }
  await until(() => Object.values(logged(name)).reduce((sum, it) => sum + it, 0) >= 100, "the records");
  assert.deepEqual(logged(name), { "tools/call pay accepted": 60, "tools/call pay refused": 40 });
});

test("a throttled agent gets 429 and waits, and other agents are unaffected", async () => {
  const { name, socket } = await authority.agent(`${url} pay`, "5m");
  const neighbour = new Auth(url, "", { socket: (await authority.agent(`${url} pay`, "5m")).socket });
  const authorization = `Bearer ${await new Auth(url, "", { socket }).token()}`;
  const burst = (send: () => Promise<Response>) => Promise.all(Array.from({ length: 8 }, send));
  // One call every two seconds, and five at once.
  authority.run("slow", name, "--to=150", "--reason=test");
  let throttled: Response | undefined;
  const exhaust = async () => {
    const responses = await burst(() => fetch(url, { headers: { authorization } }));
    throttled = responses.find((it) => it.status === 429);
    return throttled;
  };
  await until(exhaust, "the throttle");
  assert.match(throttled?.headers.get("retry-after") ?? "", /^[12]$/);

  statuses.length = 0;
  await burst(() => neighbour.fetch(url));
  assert.deepEqual(statuses, Array(8).fill(200));

  const auth = new Auth(url, "", { socket });
  statuses.length = 0;
  while (!statuses.includes(429)) assert.equal((await auth.fetch(url)).status, 200);
  assert.deepEqual(statuses.slice(-2), [429, 200]);

  // The first call of this batch fits into the burst, sooner or later. The rest never does.
  const batch = { method: "POST", headers: { ...headers, authorization } };
  const isRecorded = async () => {
    const response = await fetch(url, { ...batch, body: `[${Array(50).fill(payment(1))}]` });
    assert.equal(response.status, 429);
    return (logged(name)["  throttled"] ?? 0) >= 49;
  };
  await until(isRecorded, "the record of the batch");
});
