// Tests the reuse of verdicts, and the check without a framework, against a real node.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { Auth, Caller, Cluster, checker, type IncomingCall, Refusal } from "../src/index.ts";
import { acceptsProof } from "../src/later-proofs.ts";
import { Authority, freePort, until } from "./authority.ts";

const AUDIENCE = "https://ledger.example/v1";
const authority = new Authority();

before(async () => {
  await authority.start();
  authority.directService(AUDIENCE, "ledger");
});
after(() => authority.end());

function service() {
  const cluster = new Cluster({ profile: authority.profile("ledger"), reuse: true });
  const check = checker(AUDIENCE, "read", { cluster, log: () => {} });
  /** Repeats a call until it is a hit, and returns the number of calls. */
  const warm = async (call: () => IncomingCall | Promise<IncomingCall>) => {
    const { hits } = cluster.reuseStats();
    let calls = 0;
    await until(async () => {
      assert((await check(await call())) instanceof Caller);
      calls += 1;
      return cluster.reuseStats().hits > hits;
    }, "a hit");
    return calls;
  };
  return { cluster, check, warm };
}

function agent(options = {}) {
  const { name, profile } = authority.directAgent(`${AUDIENCE} read bearer`);
  return { name, auth: new Auth(AUDIENCE, "read", { cluster: new Cluster({ profile }), ...options }) };
}

function recorded(name: string): number {
  const { groups } = JSON.parse(authority.run("calls", name, "--output=json"));
  return groups.reduce((sum: number, group: { count: number }) => sum + group.count, 0);
}

function statusOf(result: Caller | Refusal): number {
  return result instanceof Refusal ? result.status : 200;
}

test("a blocked process accepts no reused verdict after a stop has returned", async () => {
  const [{ check, warm }, { name, auth }] = [service(), agent()];
  const token = await auth.token();
  await warm(() => ({ token }));
  // This blocks the event loop, so no renewal arrives meanwhile.
  authority.run("stop", name);
  assert.equal(statusOf(await check({ token })), 401);
});

test("a verdict serves no other scope, and a handler cannot change it", async () => {
  const [{ cluster, check, warm }, { auth }] = [service(), agent()];
  const token = await auth.token();
  await warm(() => ({ token }));
  assert.equal(statusOf(await checker(AUDIENCE, "write", { cluster })({ token })), 403);
  const first = await check({ token });
  assert(first instanceof Caller);
  (first.claims.own as string[]).push("admins");
  assert.deepEqual(Object(await check({ token })).owners, ["payments"]);
});

test("a proof that was accepted without a node cannot be replayed at a node", async () => {
  const [{ check, warm }, { auth }] = [service(), agent()];
  let last: IncomingCall = {};
  await warm(async () => {
    const headers = new Headers(await auth.headers("GET", `${AUDIENCE}/a`));
    last = {
      authorization: headers.get("authorization") ?? "",
      dpop: headers.get("dpop") ?? "",
      method: "GET",
      path: "/v1/a",
    };
    return last;
  });
  assert.equal(Object(await check(last)).code, "invalid_dpop_proof");
});

test("only a plain, recent proof with the accepted header passes without a node", () => {
  const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const encode = (text: string) => Buffer.from(text).toString("base64url");
  const header = encode(JSON.stringify({ jwk: publicKey.export({ format: "jwk" }) }));
  const question = { resource: "", scope: "", require: "", token: "t", method: "GET", url: AUDIENCE };
  const ath = createHash("sha256").update("t").digest("base64url");
  const usual = { htm: "GET", htu: AUDIENCE, ath, iat: 1000, jti: randomUUID() };
  const proofOf = (payload: string) => {
    const input = `${header}.${encode(payload)}`;
    const signature = sign("sha256", Buffer.from(input), { key: privateKey, dsaEncoding: "ieee-p1363" });
    return `${input}.${signature.toString("base64url")}`;
  };
  const passes = (dpop: string) => acceptsProof({ ...question, dpop }, header, 1_000_000);
  const valid = proofOf(JSON.stringify(usual));
  assert(passes(valid));
  for (const change of [{ htm: "PUT" }, { htu: `${AUDIENCE}/` }, { ath: "" }, { iat: 994 }, { jti: "" }]) {
    assert(!passes(proofOf(JSON.stringify({ ...usual, ...change }))), JSON.stringify(change));
  }
  assert(!passes(proofOf(JSON.stringify(usual).replace("{", '{"htm":"PUT",'))), "a duplicate member");
  for (const other of [`${valid}=`, `${valid}.`, `A${valid}`, valid.replace(/[^.]+$/, "A".repeat(86)), ""]) {
    assert(!passes(other), other);
  }
});

test("held work learns of a stop from the renewal, and asks a node only then", async (context) => {
  const [{ cluster, check, warm }, { name, auth }] = [service(), agent()];
  const token = await auth.token();
  await warm(() => ({ token }));
  const asked = context.mock.method(cluster.checks, "ask");
  const caller = await check({ token });
  assert(caller instanceof Caller);
  const hold = caller.hold();
  const count = (path: string) => asked.mock.calls.filter((call) => call.arguments[0] === path).length;
  await until(() => count("/v1/lease") >= 8, "eight renewals");
  // Polling would have asked three times. On a busy machine, the lease may lapse once.
  assert(count("/v1/ended") <= 1);
  authority.run("suspend", name, "--reason=test", "--until=nodes");
  await until(() => caller.signal.aborted, "the abort");
  hold.release();
});

test("a token with tool limits is checked against the stated tool, and is refused without one", async () => {
  const [{ check, warm }, { auth }] = [service(), agent({ tools: ["pay(amount<=5)"] })];
  const token = await auth.token();
  const pay = (amount: number) => ({ token, tool: { tool: "pay", arguments: { amount } } });
  await warm(() => pay(5));
  assert.equal(Object(await check(pay(6))).code, "tool_call_not_allowed");
  assert.equal(statusOf(await check({ token })), 403);
});

test("a mistake in a checker's argument is a TypeError", async () => {
  const { check } = service();
  for (const call of ["Bearer a", { dpop: ["a"] }, { token: "a", dpop: "a" }, { token: "a", tool: "pay" }]) {
    await assert.rejects(check(call as IncomingCall), TypeError);
  }
});

test("a process's first call is recorded once, even if nodes check it twice", async (context) => {
  const [{ cluster, check }, { name, auth }] = [service(), agent()];
  const ask = cluster.checks.ask.bind(cluster.checks);
  context.mock.method(cluster.checks, "ask", async (...asked: Parameters<typeof ask>) => {
    if (asked[0] === "/v1/verify") await ask(...asked);
    return ask(...asked);
  });
  assert.equal(statusOf(await check({ token: await auth.token() })), 200);
  await until(() => recorded(name) > 0, "the record");
  assert.equal(recorded(name), 1);
});

test("a node records the calls of a process whose reports are refused", async (context) => {
  const [{ cluster, check }, { name, auth }] = [service(), agent()];
  const ask = cluster.checks.ask.bind(cluster.checks);
  context.mock.method(cluster.checks, "ask", (...[path, question, ...rest]: Parameters<typeof ask>) =>
    ask(path === "/v1/calls" ? "/v1/unknown" : path, question, ...rest),
  );
  assert.equal(statusOf(await check({ token: await auth.token() })), 200);
  await until(() => recorded(name) === 1, "the record");
});

const ENDINGS = {
  "has nothing to do": "",
  exits: "process.exit()",
  "is terminated": "process.kill(process.pid); setTimeout(() => {}, 60_000)",
  "is interrupted": 'process.kill(process.pid, "SIGINT"); setTimeout(() => {}, 60_000)',
  "handles SIGTERM while no node is reachable": `
    Object.defineProperty(cluster.nodes, "url", { value: "https://127.0.0.1:${await freePort()}", configurable: true });
    const alive = setTimeout(() => {}, 60_000);
    process.on("SIGTERM", () => (delete cluster.nodes.url, clearTimeout(alive)));
    process.kill(process.pid);`,
};
for (const [what, ending] of Object.entries(ENDINGS)) {
  test(`every call is recorded once when a process ${what}`, async () => {
    const { name, auth } = agent();
    const program = `
      import { Cluster, checker } from "${import.meta.resolve("../src/index.ts")}";
      const cluster = Cluster.fromEnv({ reuse: true });
      const check = checker("${AUDIENCE}", "read", { cluster });
      while (cluster.reuseStats().hits < 3000) await check({ token: process.argv[1] });
      console.log(cluster.reuseStats().hits + cluster.reuseStats().misses);
      ${ending}`;
    const env = { ...process.env, CHANCERY_PROFILE: authority.profile("ledger") };
    const child = spawn(process.execPath, ["--input-type=module", "-e", program, await auth.token()], {
      env,
    });
    const [[printed]] = await Promise.all([once(child.stdout, "data"), once(child, "exit")]);
    await until(() => recorded(name) >= Number(printed), "the records");
    assert.equal(recorded(name), Number(printed));
  });
}
