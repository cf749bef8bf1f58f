// The examples, as they stand in examples/typescript, on another port.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { Authority, freePort, until } from "./authority.ts";

const authority = new Authority();
const examples = join(import.meta.dirname, "../examples/typescript");
const programs: ChildProcess[] = [];

before(() => authority.start());
after(async () => {
  for (const program of programs) program.kill("SIGKILL");
  await authority.end();
});

/** Starts an example, with `port` in place of its own. `socket` may be variables instead. Returns what it prints. */
function start(name: string, port: number, socket: string | object, ...more: string[]): () => string {
  const copy = join(examples, `on-${port}-${name}`);
  writeFileSync(copy, readFileSync(join(examples, name), "utf8").replaceAll(/8000|8080/g, String(port)));
  const program = spawn(process.execPath, [copy, ...more], {
    env: { ...process.env, ...(typeof socket === "string" ? { CHANCERY_SOCKET: socket } : socket) },
  });
  programs.push(program);
  let printed = "";
  for (const output of [program.stdout, program.stderr]) output.on("data", (data) => (printed += data));
  return () => printed;
}

test("an Express service answers only a caller with a token", async () => {
  const port = await freePort();
  const url = `http://localhost:${port}/v1`;
  start("ledger.ts", port, await authority.service(url, "ledger"));
  await until(async () => await fetch(url).catch(() => false), "the answer of the ledger");
  const agent = await authority.agent(`${url} ledger:read`, "1m");
  const printed = start("balance.ts", port, agent.socket);
  await until(() => printed().endsWith("\n"), "the balance");
  assert.deepEqual(JSON.parse(printed()), { owner: `spiffe://dev.internal/${agent.name}`, balance: 42 });
  assert.equal((await fetch(`${url}/balance`)).status, 401);
});

test("an agent pays until it is stopped", async () => {
  const port = await freePort();
  const url = `http://localhost:${port}/mcp`;
  const bank = start("server.ts", port, await authority.service(url));
  await until(async () => await fetch(url).catch(() => false), "the answer of the bank");
  const agent = await authority.agent(`${url} tools:call`, "1m");
  const asking = start("agent.ts", port, agent.socket);
  await until(() => bank().includes("payment 2 for"), `the second payment: ${asking()}`);
  authority.suspend(agent.name);
  await until(() => asking().length > 0, "the end of the payments");
  assert.ok(!bank().includes("payment 10 for"), bank());
  const refused = start("agent.ts", port, agent.socket);
  await until(() => refused().includes("suspended"), "a refusal");
});

test("Ann's task passes through three agents until the first is suspended", async () => {
  const port = await freePort();
  const url = `http://localhost:${port}`;
  const sockets: string[] = [];
  for (const name of ["orchestrator", "researcher", "tool"]) {
    sockets.push((await authority.agent(`${url} shop:buy`, "5m", name)).socket);
  }
  const ann = authority.signIn(`${url} shop:buy`, "orchestrator");
  const printed = start("delegate.ts", port, "", ann, ...sockets, await authority.service(url, "shop"));
  // Unlike "exit", this event comes after the last output.
  let hasEnded = false;
  programs.at(-1)?.once("close", () => {
    hasEnded = true;
  });
  await until(() => printed().includes("working until") || hasEnded, "the transfers");
  authority.suspend("orchestrator");
  await until(() => printed().includes("stopped: ") || hasEnded, "the stop");
  const lines = printed().replaceAll("spiffe://dev.internal/", "").split("\n");
  const story = [
    "people/ann through tool, researcher, orchestrator",
    "50 EUR with a reusable token: 401",
    "50 EUR with a single-use token: 200",
    "500 EUR with a single-use token: 403",
    "first use of one token: 200",
    "second use of one token: 401",
  ];
  assert.deepEqual(
    lines.filter((line) => story.includes(line)),
    story,
    printed(),
  );
  assert.match(printed(), /^stopped: [A-Z_]+$/m);
});

for (const name of ["direct-ledger", "fastify"]) {
  test(`${name}.ts answers only a caller with a token, without a workload agent`, async () => {
    const port = await freePort();
    const url = `http://localhost:${port}/v1`;
    const service = { CHANCERY_PROFILE: authority.directService(url, name) };
    start(`${name}.ts`, port, service);
    await until(async () => await fetch(url).catch(() => false), "the answer of the ledger");
    assert.equal((await fetch(`${url}/balance`)).status, 401);
    const { profile } = authority.directAgent(`${url} ledger:read`);
    const printed = start("direct-balance.ts", port, { CHANCERY_PROFILE: profile });
    const checked = start("check.ts", port, service, "nonsense");
    await until(() => printed().endsWith("\n") && checked().endsWith("\n"), "the balance");
    assert.equal(JSON.parse(printed()).balance, 42);
    assert.equal(checked(), "401 invalid_token\n");
  });
}
