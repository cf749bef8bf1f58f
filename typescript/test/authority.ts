// Test fixtures: a real node, and agents and services with their own workload agents.
//
// CHANCERY_BIN names the binary (default: the workspace's debug build). CHANCERY_ENDPOINT names a
// replacement for `chancery workload`, which takes the arguments `SOCKET PROFILE…`.

import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { generateKeyPairSync, randomInt, sign } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";

const BUILT = join(import.meta.dirname, "../../target/optimized/debug/chancery");
const CHANCERY = process.env.CHANCERY_BIN ?? BUILT;

/**
 * A free port that no other test gets while this process runs: an abstract socket is its lease.
 * Node.js cannot bind the datagram sockets of tests/harness/support/src/lease.rs, so it uses a lower range.
 */
export async function freePort(): Promise<number> {
  for (let attempt = 0; attempt < 100; attempt++) {
    const port = randomInt(16_000, 20_000);
    const [lease, probe] = [createServer().unref(), createServer()];
    try {
      await once(lease.listen(`\0chancery-tests/port/${port}`), "listening");
      await once(probe.listen(port, "127.0.0.1"), "listening");
      await once(probe.close(), "close");
      return port;
    } catch {
      lease.close();
    }
  }
  assert.fail("no port is free");
}

export async function until(condition: () => unknown, what: string): Promise<void> {
  const end = Date.now() + 180_000;
  while (!(await condition())) {
    assert(Date.now() < end, `${what} did not happen in three minutes`);
    await pause(20);
  }
}

export class Authority {
  readonly #directory = mkdtempSync(join(tmpdir(), "chancery-"));
  readonly #processes: ChildProcess[] = [];
  #agents = 0;
  url = "";

  /** Start a node. */
  async start(): Promise<void> {
    const ports = await Promise.all([freePort(), freePort(), freePort()]);
    this.url = `https://127.0.0.1:${ports[0]}`;
    const names = ["api", "peer", "admin"].map((name, at) => `--${name}-port=${ports[at]}`);
    const node = spawn(CHANCERY, ["dev", this.#at("c"), ...names], { stdio: ["ignore", "pipe", "pipe"] });
    this.#processes.push(node);
    let printed = "";
    for (const output of [node.stdout, node.stderr]) output.on("data", (data) => (printed += data));
    await until(() => printed.includes("Ctrl-C ends it"), "a node");
    this.run("owner", "add", "payments");
  }

  run(...command: string[]): string {
    const env = { ...process.env, CHANCERY_PROFILE: this.#at("c/profile") };
    return execFileSync(CHANCERY, command, { env, stdio: "pipe", encoding: "utf8" });
  }

  /** The socket of a service that is registered for a URL. */
  async service(url: string, name = "service"): Promise<string> {
    this.directService(url, name);
    return (await this.endpoint(name)).socket;
  }

  /** Registers a service for `url` that uses no workload agent, and returns its profile directory. */
  directService(url: string, name: string): string {
    this.run("service", "key", this.#at(name));
    this.run("service", "add", name, "--audience", url, "--public-key", this.#at(`${name}/identity.pub`));
    return this.#at(name);
  }

  /** Registers an agent that uses no workload agent, and returns its name and profile directory. */
  directAgent(grant: string, name = `agent-${this.#agents++}`) {
    this.run("agent", "key", this.#at(name));
    const key = this.#at(`${name}/identity.pub`);
    this.run("agent", "register", name, "--owner=payments", "--grant", grant, "--public-key", key);
    return { name, profile: this.#at(name) };
  }

  /**
   * Uploads an agent's public key, and returns the environment variables for authenticating with its private
   * key.
   */
  keyVariables(name: string) {
    this.run("agent", "public-key", this.#at(`${name}/identity.pub`));
    return {
      CHANCERY_URL: this.url,
      CHANCERY_CLIENT_ID: name,
      CHANCERY_KEY: readFileSync(this.#at(`${name}/identity.key`), "utf8"),
      CHANCERY_ROOT: this.#at(`${name}/root.pem`),
    };
  }

  /** An agent and its socket. */
  async agent(grant: string, ttl = "2s", name = `agent-${this.#agents++}`) {
    this.directAgent(`${grant} bearer ttl=${ttl}`, name);
    return { name, ...(await this.endpoint(name)) };
  }

  /** Adds an identity provider whose users `agent` may act for. Returns the file with Ann's ID token. */
  signIn(grant: string, agent: string): string {
    const { publicKey, privateKey } = generateKeyPairSync("ed25519");
    const iss = "https://login.example.com";
    const iat = Math.floor(Date.now() / 1000);
    const input = [{ alg: "EdDSA" }, { iss, aud: "app", sub: "ann", iat, exp: iat + 600 }]
      .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
      .join(".");
    const signature = sign(null, Buffer.from(input), privateKey).toString("base64url");
    writeFileSync(this.#at("ann.jwt"), `${input}.${signature}\n`);
    writeFileSync(this.#at("jwks.json"), JSON.stringify({ keys: [publicKey.export({ format: "jwk" })] }));
    this.run("grant-set", "put", "staff", "--grant", `${grant} bearer`);
    const people = `--people=people/{sub} grant-set=staff agent=${agent}`;
    const keys = `--key-set=${this.#at("jwks.json")}`;
    this.run("platform", "people", "company", `--issuer=${iss}`, "--audience=app", people, keys);
    return this.#at("ann.jwt");
  }

  /** The directory with the profile and the key of an agent. */
  profile(agent: string): string {
    return this.#at(agent);
  }

  /** Suspends the agent, and waits until every verifier enforces that. */
  suspend(agent: string): void {
    this.run("suspend", "agent", agent, "--reason=test", "--until=verifiers");
  }

  async endpoint(name: string): Promise<{ socket: string; endpoint: ChildProcess }> {
    const socket = this.#at(`${name}-Büro.sock`);
    const program = process.env.CHANCERY_ENDPOINT;
    const endpoint = program
      ? spawn(program, [socket, this.#at(name)], { stdio: "ignore" })
      : spawn(CHANCERY, ["workload", this.#at(name), "--socket", socket], { stdio: "ignore" });
    this.#processes.push(endpoint);
    const answers = () =>
      new Promise((resolve) => {
        const probe = connect(socket, () => resolve(true)).on("error", () => resolve(false));
        probe.on("connect", () => probe.destroy());
      });
    await until(answers, `an endpoint at ${socket}`);
    return { socket, endpoint };
  }

  async end(): Promise<void> {
    for (const process of this.#processes) {
      if (process.exitCode !== null || process.signalCode !== null) continue;
      process.kill("SIGKILL");
      await new Promise((resolve) => process.once("exit", resolve));
    }
    rmSync(this.#directory, { recursive: true });
  }

  #at(path: string): string {
    return join(this.#directory, path);
  }
}
