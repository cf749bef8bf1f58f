// Measures the CPU time that protection adds to a Fastify service, with reuse and with the latest release's
// direct check. Run it with `check.sh DIR --bench-direct`. Each service is a process of its own.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { generateKeyPairSync, sign, verify } from "node:crypto";
import { once } from "node:events";
import { Agent, get } from "node:http";
import Fastify from "fastify";
import { proof } from "../src/dpop.ts";
import { Cluster } from "../src/index.ts";
import { Authority, freePort } from "./authority.ts";

const AUDIENCE = "https://ledger.example/v1";
const [ROUNDS, CONNECTIONS, FIRST_USES] = [5, 16, 2000];
/** Each turn includes a whole interval of reports, and several renewals. */
const [LEAD_IN_MS, TURN_MS] = [400, 2000];

async function serve([mode, port, profile]: string[]): Promise<void> {
  const { Cluster, protect } = await import(
    mode === "released" ? "../released/src/index.ts" : "../src/index.ts"
  );
  const cluster = new Cluster({ profile, reuse: mode === "reuse" });
  const [app, guard] = [Fastify({ keepAliveTimeout: 600_000 }), protect(AUDIENCE, "read", { cluster })];
  if (mode !== "unprotected") {
    app.addHook("onRequest", async (request, reply) => {
      if (!(await guard(request.raw, reply.raw))) reply.hijack();
    });
  }
  app.get("/v1", () => "");
  await app.listen({ port: Number(port), host: "127.0.0.1" });
  process.on("message", (wantsHeap) => {
    if (wantsHeap) globalThis.gc?.();
    const { user, system } = process.cpuUsage();
    const { heapUsed } = process.memoryUsage();
    process.send?.({ micros: user + system, heapUsed, hits: cluster.reuseStats?.().hits ?? 0 });
  });
  process.send?.("ready");
}

async function start(mode: string, profile: string) {
  const port = await freePort();
  const child = fork(import.meta.filename, [mode, String(port), profile], { execArgv: ["--expose-gc"] });
  process.on("exit", () => child.kill("SIGKILL"));
  await once(child, "message");
  const agent = new Agent({ keepAlive: true });
  const usage = async (wantsHeap = false) => {
    child.send(wantsHeap);
    return (await once(child, "message"))[0];
  };
  const call = async (token: string, isBound = false) => {
    const headers = isBound
      ? { authorization: `DPoP ${token}`, dpop: await proof("GET", AUDIENCE, { token }) }
      : { authorization: `Bearer ${token}` };
    const [response] = await once(get({ host: "127.0.0.1", port, path: "/v1", agent, headers }), "response");
    assert.equal(response.statusCode, 200);
    await once(response.resume(), "end");
  };
  return { usage, call };
}

/** Runs `step` on every connection while `goesOn`, and returns the number of steps. */
async function repeat(goesOn: (count: number) => boolean, step: (count: number) => Promise<unknown>) {
  let count = 0;
  const connection = async () => {
    while (goesOn(count)) await step(count++);
  };
  await Promise.all(Array.from({ length: CONNECTIONS }, connection));
  return count;
}

function lasting(ms: number): () => boolean {
  const end = performance.now() + ms;
  return () => performance.now() < end;
}

function bareSignatureMicros(): number {
  const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const input = Buffer.alloc(400);
  const signature = sign("sha256", input, privateKey);
  const before = process.cpuUsage();
  for (let count = 0; count < 2000; count++) verify("sha256", input, publicKey, signature);
  return process.cpuUsage(before).user / 2000;
}

async function measure(authority: Authority): Promise<void> {
  await authority.start();
  const profile = authority.directService(AUDIENCE, "ledger");
  const client = new Cluster(authority.directAgent(`${AUDIENCE} read bearer ttl=15m`));
  const mint = async (count: number, dpop = false) => {
    const tokens: string[] = [];
    while (tokens.length < count) {
      const wanted = { resource: AUDIENCE, scopes: "read", dpop, refused: tokens.at(-1) };
      tokens.push(String((await client.tokens.token(wanted)).said.access_token));
    }
    return tokens;
  };
  const [bearer, bound] = [await mint(10_000 + ROUNDS * FIRST_USES), await mint(10_000, true)];
  const fresh = bearer.splice(10_000);
  const rows = [];
  for (const [name, mode, tokens] of [
    ["unprotected", "unprotected", bearer.slice(0, 10)],
    ["released, 10 tokens", "released", bearer.slice(0, 10)],
    ["released, 10,000 tokens", "released", bearer],
    ["bearer, 10 tokens", "reuse", bearer.slice(0, 10)],
    ["bearer, 10,000 tokens", "reuse", bearer],
    ["DPoP, 10 tokens", "reuse", bound.slice(0, 10)],
    ["DPoP, 10,000 tokens", "reuse", bound],
    ["released, first use", "released", fresh],
    ["first use", "reuse", fresh],
  ] as const) {
    const service = await start(mode, profile);
    const heapBefore = (await service.usage(true)).heapUsed;
    const known = tokens === fresh ? bearer : tokens;
    let next = 0;
    const step = () => service.call(known[next++ % known.length] ?? "", name.startsWith("DPoP"));
    await repeat((count) => count < 10_000, step);
    rows.push({
      name,
      service,
      step,
      heapBefore,
      isFirstUse: tokens === fresh,
      micros: [] as number[],
      hitRate: 0,
    });
  }
  const signatures: number[] = [];
  for (let round = 0; round < ROUNDS; round++) {
    signatures.push(bareSignatureMicros());
    for (const row of rows) {
      const { service, step, isFirstUse } = row;
      if (!isFirstUse) await repeat(lasting(LEAD_IN_MS), step);
      const before = await service.usage();
      const firstUse = (count: number) => service.call(fresh[round * FIRST_USES + count] ?? "");
      const calls = await (isFirstUse
        ? repeat((count) => count < FIRST_USES, firstUse)
        : repeat(lasting(TURN_MS), step));
      const after = await service.usage();
      row.micros.push((after.micros - before.micros) / calls);
      row.hitRate += (after.hits - before.hits) / calls / ROUNDS;
    }
  }
  for (const { name, micros, hitRate } of rows) {
    console.log(`${name}: ${spread(micros)} µs a call, ${(100 * hitRate).toFixed(1)} % hits`);
  }
  console.log(`a bare signature check: ${spread(signatures)} µs`);
  const full = rows.at(-1) ?? assert.fail();
  const megabytes = ((await full.service.usage(true)).heapUsed - full.heapBefore) / 1e6;
  console.log(`the heap's growth with 20,000 verdicts: ${megabytes.toFixed(1)} MB`);
}

function spread(values: number[]): string {
  const sorted = values.toSorted((a, b) => a - b).map((value) => value.toFixed(0));
  return `${sorted[sorted.length >> 1]} (${sorted[0]} to ${sorted.at(-1)})`;
}

if (process.send) await serve(process.argv.slice(2));
else {
  const authority = new Authority();
  await measure(authority).finally(() => authority.end());
  process.exit();
}
