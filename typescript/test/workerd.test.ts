// Tests the Fetch entry point on workerd (the Cloudflare Workers runtime), with the example's configuration.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { build } from "esbuild";
import { Auth, Cluster } from "../src/index.ts";
import { Authority, freePort, until } from "./authority.ts";

const AUDIENCE = "https://ledger.example/v1";
const authority = new Authority();
let workerd: ChildProcess;
let origin: string;

before(async () => {
  const examples = join(import.meta.dirname, "../examples");
  // Bundling fails if the entry point imports a Node.js module, so this also checks that it imports none.
  const bundling = { bundle: true, format: "esm" as const, external: ["cloudflare:workers"] };
  await build({
    ...bundling,
    entryPoints: [join(import.meta.dirname, "worker.js")],
    outfile: join(examples, "dist/ledger.js"),
  });
  await authority.start();
  const { name, profile } = authority.directAgent("https://other.example read");
  authority.run("audience", "put", AUDIENCE, "--agent", name);
  const address = `127.0.0.1:${await freePort()}`;
  const program = join(
    examples,
    `../node_modules/@cloudflare/workerd-linux-${process.arch.replace("x", "")}/bin/workerd`,
  );
  const options = ["--import-path", profile, `--socket-addr=http=${address}`];
  const env = authority.keyVariables(name);
  workerd = spawn(program, ["serve", ...options, join(examples, "config.capnp")], { env, stdio: "inherit" });
  origin = `http://${address}`;
  // Wait for workerd to start. Probe it with a CORS preflight, because other requests would make the worker
  // fetch its own token from a node, and the first test needs a worker that has no token yet.
  const preflight = { method: "OPTIONS", headers: { origin, "access-control-request-method": "GET" } };
  await until(() => fetch(origin, preflight).catch(() => false), "the start of workerd");
});
after(async () => {
  workerd?.kill("SIGKILL");
  await authority.end();
});

function client() {
  const agent = authority.directAgent(`${AUDIENCE} read`);
  return { ...agent, auth: new Auth(AUDIENCE, "read", { cluster: new Cluster(agent), origin }) };
}

test("concurrent requests to a new worker all succeed, without Node.js's globals", async () => {
  const { name, auth } = client();
  const texts = await Promise.all(Array.from({ length: 20 }, async () => (await auth.fetch(origin)).text()));
  assert.deepEqual(new Set(texts), new Set([`spiffe://dev.internal/${name} undefined`]));
});

test("a suspension breaks off a streamed response", async () => {
  const { name, auth } = client();
  const response = await auth.fetch(`${origin}/stream`, { signal: AbortSignal.timeout(180_000) });
  assert.equal(response.status, 200);
  authority.suspend(name);
  await assert.rejects(response.text(), /terminated/);
});
