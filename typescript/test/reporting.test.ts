// Which calls `protect` reports, and how reporting handles failures.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { renameSync } from "node:fs";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { type Caller, caller, protect } from "../src/index.ts";
import { type Call, Reporter } from "../src/reporter.ts";
import { until } from "./authority.ts";
import { acceptingEndpoint, type Batch, endpoint, payment, post, service } from "./fakes.ts";

const resource = "https://shop.example/mcp";
const mcp = { accept: "text/event-stream" };

function call(token: string): Call {
  return { resource, token, timeMs: 1, count: 1, method: "GET", tool: "", refusal: "" };
}

test("each call is reported once, with its method, tool and outcome", async () => {
  const { socket, questions, batches, calls } = await acceptingEndpoint();
  const origin = await service(
    protect(resource, "", { socket }).wrap((request, response) => {
      const amount = Number(request.url?.split("=")[1]);
      if (amount) caller(request).checkTool({ tool: "pay", arguments: { payment: { amount } } });
      response.end();
    }),
  );
  await post(origin, "free", `[${payment(9)},{"jsonrpc":"2.0","method":"ping"}]`, mcp);
  await post(origin, "free", payment(9, "no tool's name"), mcp);
  await post(origin, "limited", payment(6), mcp);
  await post(`${origin}/secret?amount=5`, "limited", '{"method":"secret"}');
  await post(`${origin}/secret?amount=6`, "limited", "");
  await post(origin, "limited", "{");
  await post(origin, "", "");
  await until(() => calls().length >= 8, "the reports");
  assert.deepEqual(calls(), [
    "tools/call pay accepted",
    "ping accepted",
    "tools/call accepted",
    "tools/call pay refused TOOL_CALL_NOT_ALLOWED",
    "POST pay accepted",
    "POST pay refused TOOL_CALL_NOT_ALLOWED",
    "POST refused INVALID_REQUEST",
    "POST refused MALFORMED",
  ]);
  assert.doesNotMatch(JSON.stringify(batches), /secret|amount/);
  assert(questions.every((it) => it.report === "deferred"));
});

test("a running request is reported once despite re-checks, and as refused when it is stopped", async () => {
  const { socket, questions, calls } = await acceptingEndpoint();
  let running: Caller | undefined;
  const guard = protect(resource, "", { socket, log: () => {} });
  const origin = await service(
    guard.wrap((request, response) => {
      running = caller(request);
      response.write("begun");
    }),
  );
  const response = await post(origin, "free", payment(1), mcp);
  await until(() => calls().length === 1, "the report");
  questions[0]?.response.destroy();
  await until(() => questions.length === 2, "the re-check");
  assert.equal(questions[1]?.report, "none");
  questions[1]?.response.end('{"active":false,"reason":"AGENT_REVOKED"}\n');
  await until(() => running?.signal.aborted, "the stop");
  for (const _ of [1, 2]) assert.throws(() => running?.check(), { name: "Stopped", reason: "AGENT_REVOKED" });
  await until(() => calls().length > 1, "the second report");
  assert.deepEqual(calls(), ["tools/call pay accepted", "tools/call pay refused AGENT_REVOKED"]);
  await response.body?.cancel();
});

test("batches are small enough, and what overflows the queue is counted", async () => {
  const { socket, batches, calls } = await acceptingEndpoint();
  const token = "t".repeat(16_000);
  for (let number = 0; number < 3000; number++)
    Reporter.of(socket).add(call(token + Math.floor(number / 300)));
  const dropped = () => batches.reduce((sum, batch) => sum + batch.dropped, 0);
  await until(() => calls().length + dropped() === 3000, "the reports");
  assert(dropped() > 0 && calls().length > 1000);
  assert(batches.every((batch) => JSON.stringify(batch).length <= 65_536));
});

test("a batch is sent again only if no connection was made", async () => {
  const batches: Batch[] = [];
  const { socket } = await endpoint(async (request, response) => {
    batches.push((await json(request)) as Batch);
    if (batches.length === 1) response.destroy();
    else response.writeHead(204).end();
  });
  const reporter = Reporter.of(`${socket}.late`);
  const [first, second] = [call("first"), call("second")];
  reporter.add(first);
  await until(() => !reporter.isQueued(first), "the first attempt");
  renameSync(socket, `${socket}.late`);
  await until(() => batches.length === 2, "the report of the loss");
  reporter.add(second);
  await until(() => batches.length === 3, "the next report");
  const summary = batches.map(({ tokens, dropped }) => `${tokens.map((it) => it.token)}:${dropped}`);
  assert.deepEqual(summary, ["first:0", ":1", "second:0"]);
});

test("a batch waits for a workload agent that is starting", async () => {
  const batches: Batch[] = [];
  const { socket } = await endpoint(async (request, response) => {
    batches.push((await json(request)) as Batch);
    response.writeHead(batches.length === 1 ? 503 : 204).end();
  });
  Reporter.of(socket).add(call("a"));
  await until(() => batches.length === 2, "the second attempt");
  assert.deepEqual(batches[1], batches[0]);
});

for (const [how, end, status] of [
  ["runs out of work", "", 0],
  ["calls process.exit", "process.exit(3)", 3],
  ["gets SIGTERM", "setInterval(() => {}, 1000); process.kill(process.pid)", null],
] as const) {
  test(`the last calls are reported when a process ${how}`, async () => {
    const { socket, calls } = await acceptingEndpoint();
    const program = `
      import { Reporter } from "./src/reporter.ts";
      for (const socket of [process.argv[1] + ".absent", process.argv[1]]) {
        Reporter.of(socket).add(${JSON.stringify(call("a"))});
      }
      ${end}`;
    const cwd = join(import.meta.dirname, "..");
    const child = spawn(process.execPath, ["--input-type=module", "-e", program, socket], {
      cwd,
      stdio: "inherit",
    });
    assert.deepEqual(await once(child, "exit"), [status, status === null ? "SIGTERM" : null]);
    await until(() => calls().length > 0, "the report");
    assert.deepEqual(calls(), ["GET accepted"]);
  });
}
