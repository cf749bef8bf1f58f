// Compares a service's CPU time when it uses `protect` and when it uses a hand-written introspection call.
// Run it with `check.sh DIR --bench-direct`. Each service is an empty `node:http` handler in its own process,
// and uses a profile.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { Auth, Cluster, type Handler, protect } from "../src/index.ts";
import { Authority, freePort } from "./authority.ts";

const AUDIENCE = "https://ledger.example/v1";
const [ROUNDS, CALLS, WARM_UP, CONNECTIONS] = [16, 1500, 8000, 16];

/**
 * The baseline: a minimal handler that introspects each token over a kept-alive connection, and checks
 * `active`, `aud` and `scope`.
 */
function introspecting(url: string, profile: string): Handler {
  const read = (name: string) => readFileSync(`${profile}/${name}`);
  const agent = new https.Agent({
    keepAlive: true,
    ca: read("root.pem"),
    cert: read("identity.pem"),
    key: read("identity.key"),
  });
  const options = { agent, method: "POST", headers: { "content-type": "application/x-www-form-urlencoded" } };
  return (request, response) => {
    const form = new URLSearchParams({ token: request.headers.authorization?.slice("Bearer ".length) ?? "" });
    const asked = https.request(`${url}/oauth/introspect`, options, (answer) => {
      let text = "";
      answer.setEncoding("utf8").on("data", (chunk) => (text += chunk));
      answer.on("end", () => {
        const { active, aud, scope } = JSON.parse(text);
        response.statusCode = active && aud === AUDIENCE && scope.split(" ").includes("read") ? 200 : 401;
        response.end();
      });
    });
    asked.end(form.toString());
  };
}

function serve([mode, port, url = "", profile = "", socket = ""]: string[]): void {
  const guard = () =>
    protect(AUDIENCE, "read", mode === "direct" ? { cluster: new Cluster({ profile }) } : { socket });
  const handler =
    mode === "introspection" ? introspecting(url, profile) : guard().wrap((_, response) => response.end());
  http
    .createServer({ keepAliveTimeout: 0 }, handler)
    .listen(Number(port), "127.0.0.1", () => process.send?.("ready"));
}

/** The CPU time of a process's threads, in microseconds. */
function cpuTime(pid: number | undefined): number {
  const ofThread = (id: string) =>
    Number.parseInt(readFileSync(`/proc/${pid}/task/${id}/schedstat`, "utf8"), 10);
  return readdirSync(`/proc/${pid}/task`).reduce((sum, id) => sum + ofThread(id) / 1000, 0);
}

async function measure(authority: Authority): Promise<void> {
  await authority.start();
  const profile = authority.directService(AUDIENCE, "ledger");
  const { socket, endpoint } = await authority.endpoint("ledger");
  const cluster = new Cluster(authority.directAgent(`${AUDIENCE} read bearer ttl=15m`));
  const headers = await new Auth(AUDIENCE, "read", { cluster, bearer: true }).headers("GET", AUDIENCE);
  const agent = new http.Agent({ keepAlive: true });
  const load = async (port: number, calls: number) => {
    const connection = async () => {
      while (calls-- > 0) {
        const [response] = await once(http.get({ host: "127.0.0.1", port, agent, headers }), "response");
        assert.equal(response.statusCode, 200);
        await once(response.resume(), "end");
      }
    };
    await Promise.all(Array.from({ length: CONNECTIONS }, connection));
  };
  const services = [];
  for (const mode of ["introspection", "direct", "workload agent"]) {
    const port = await freePort();
    const child = fork(import.meta.filename, [mode, String(port), authority.url, profile, socket]);
    process.on("exit", () => child.kill("SIGKILL"));
    await once(child, "message");
    await load(port, WARM_UP);
    const used = () => cpuTime(child.pid) + (mode === "workload agent" ? cpuTime(endpoint.pid) : 0);
    services.push({ mode, port, used, times: [] as number[] });
  }
  // The services take turns under load. Measure each from the start of one turn to the start of its next, to
  // include background work such as reporting calls.
  for (let round = 0; round < ROUNDS; round++) {
    for (const service of services) {
      service.times.push(service.used());
      await load(service.port, CALLS);
    }
  }
  const costs = services.map(({ times }) =>
    times.slice(1).map((time, at) => (time - (times[at] ?? 0)) / CALLS),
  );
  const spread = (values: number[], digits: number) => {
    const sorted = values.toSorted((a, b) => a - b).map((it) => it.toFixed(digits));
    return `${sorted[sorted.length >> 1]} (${sorted[0]} to ${sorted.at(-1)})`;
  };
  for (const [index, own] of costs.entries()) {
    const ratios = own.map((cost, round) => cost / (costs[0]?.[round] ?? 0));
    console.log(`${services[index]?.mode}: ${spread(own, 0)} µs a request, ratio ${spread(ratios, 2)}`);
  }
}

if (process.send) serve(process.argv.slice(2));
else {
  const authority = new Authority();
  await measure(authority).finally(() => authority.end());
  process.exit();
}
