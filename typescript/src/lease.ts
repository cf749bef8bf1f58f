// The process's connection to the workload agent's `/lease`, and the tokens that it knows.
//
// A known token is accepted from memory while the connection's lease lasts. A lease counts from the moment
// of its request, and arrives after all earlier revocations. So an event loop that was blocked has either
// read a revocation, or has no lease.
//
// Requests whose tool limits this process checks use a second connection, so that their verdicts are never
// reused for other requests.

import { connect, type Socket } from "node:net";
import { ANSWER_MS } from "./endpoint.ts";
import { Unavailable } from "./errors.ts";
import type { Answer, VerifyRequest } from "./transport.ts";
import { now } from "./waiting.ts";

const MAX_KNOWN = 20_000;
const MAX_LINE = 65_536;
const MAX_UNSENT = 16 << 20;
const RECONNECT_MS = 1000;
const UPGRADE =
  "GET /lease HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: chancery-lease/1\r\n";

/** The workload agent's answer about a token, shared by the requests that rely on it. */
export class Verdict {
  readonly id: number;
  readonly request: VerifyRequest;
  readonly asked = now();
  answer: Answer | undefined;
  reuseUntil = 0;
  users = 1;
  /** The reason code once the token is no longer valid, or empty once the connection has closed. */
  ended: string | undefined;
  /** Called when `ended` is set. */
  readonly listeners = new Set<(ended: string) => void>();

  constructor(id: number, request: VerifyRequest) {
    this.id = id;
    this.request = request;
  }

  end(ended: string): void {
    this.ended = ended;
    for (const listener of this.listeners) listener(ended);
    this.listeners.clear();
  }
}

interface Line {
  id: number;
  status?: number;
  headers?: Answer["headers"];
  body: Answer["said"];
  lease_ms: number;
  reuse_ms: number;
  ended?: string;
  forget?: boolean;
}

interface Waiting {
  verdict: Verdict;
  resolve(verdict: Verdict | undefined): void;
  reject(error: Error): void;
}

const connections = new Map<string, LeaseConnection>();

export class LeaseConnection {
  readonly #path: string;
  readonly #socket: Socket;
  readonly #opened = now();
  /** Keeps the process alive while an answer is outstanding. */
  readonly #timer = setInterval(() => this.#timeOut(), 1000).unref();
  /** Cached verdicts by `keyOf`, oldest first. */
  readonly #known = new Map<string, Verdict>();
  readonly #held = new Map<number, Verdict>();
  readonly #waiting = new Map<number, Waiting>();
  #leasedUntil = 0;
  #lastId = 0;
  #isUpgraded = false;
  readonly #decoder = new TextDecoder("utf-8", { fatal: true });
  #partial = "";
  #unsent = "";
  #willSend = false;

  /** The process's connection to a socket. It is closed if the workload agent is down. */
  static to(path: string, checksTools: boolean): LeaseConnection {
    const key = `${checksTools} ${path}`;
    const existing = connections.get(key);
    if (existing && (!existing.#socket.destroyed || now() < existing.#opened + RECONNECT_MS)) return existing;
    const connection = new LeaseConnection(path, checksTools);
    connections.set(key, connection);
    return connection;
  }

  private constructor(path: string, checksTools: boolean) {
    this.#path = path;
    this.#socket = connect({ path }).unref();
    this.#socket.on("data", (chunk: Buffer) => this.#receive(chunk));
    for (const event of ["end", "error", "close"]) this.#socket.on(event, () => this.#close());
    this.#socket.write(`${UPGRADE}${checksTools ? "chancery-checks: tools\r\n" : ""}\r\n`);
  }

  /** The verdict, if it may be reused now. The caller must `leave` it. */
  known(request: VerifyRequest): Verdict | undefined {
    const verdict = this.#known.get(keyOf(request));
    if (!verdict || !isSame(verdict.request, request)) return undefined;
    if (now() >= Math.min(this.#leasedUntil, verdict.reuseUntil)) return undefined;
    verdict.users += 1;
    return verdict;
  }

  /** Verifies a token, unless this connection cannot. The caller must `leave` the verdict. */
  ask(request: VerifyRequest): Promise<Verdict | undefined> | undefined {
    const verdict = new Verdict(++this.#lastId, request);
    const line = `verify ${verdict.id} ${JSON.stringify(request)}\n`;
    const isFull = this.#socket.writableLength + this.#unsent.length > MAX_UNSENT;
    if (this.#socket.destroyed || isFull || Buffer.byteLength(line) > MAX_LINE) return undefined;
    return new Promise((resolve, reject) => {
      this.#waiting.set(verdict.id, { verdict, resolve, reject });
      this.#timer.ref();
      this.#unsent += line;
      if (this.#waiting.size === 1) this.#send();
      else if (!this.#willSend) {
        this.#willSend = true;
        setImmediate(() => this.#send());
      }
    });
  }

  leave(verdict: Verdict): void {
    verdict.users -= 1;
    this.#releaseIfUnused(verdict);
  }

  /** Queues the release of an unused verdict. It is sent with the next message. */
  #releaseIfUnused({ id, users, reuseUntil }: Verdict): void {
    if (!users && !reuseUntil && this.#held.delete(id)) this.#unsent += `release ${id}\n`;
  }

  #send(): void {
    this.#willSend = false;
    if (!this.#isUpgraded || !this.#unsent || this.#socket.destroyed) return;
    this.#socket.write(this.#unsent);
    this.#unsent = "";
  }

  #receive(chunk: Buffer): void {
    try {
      this.#partial += this.#decoder.decode(chunk, { stream: true });
      if (!this.#isUpgraded && !this.#upgrade()) return;
      const lines = this.#partial.split("\n");
      this.#partial = lines.pop() ?? "";
      let mustAcknowledge = false;
      for (const text of lines) {
        const line: Line = JSON.parse(text);
        if (line.status) this.#onAnswer(line, line.status);
        else if (line.ended) this.#onEnded(line.id, line.ended);
        else if (line.forget) for (const verdict of this.#known.values()) this.#forget(verdict);
        mustAcknowledge ||= !line.status;
      }
      if (mustAcknowledge) this.#send();
    } catch {
      this.#close();
    }
  }

  /** Returns whether the response's head is complete. */
  #upgrade(): boolean {
    const end = this.#partial.indexOf("\r\n\r\n");
    if (end < 0) return false;
    if (!this.#partial.startsWith("HTTP/1.1 101")) throw new Error("the upgrade was refused");
    this.#partial = this.#partial.slice(end + 4);
    this.#isUpgraded = true;
    this.#send();
    return true;
  }

  #onAnswer({ id, headers = {}, body, lease_ms, reuse_ms }: Line, status: number): void {
    const waiting = this.#waiting.get(id);
    if (!waiting) {
      this.#unsent += `release ${id}\n`;
      return;
    }
    this.#waiting.delete(id);
    if (this.#waiting.size === 0) this.#timer.unref();
    const { verdict } = waiting;
    verdict.answer = { status, headers, said: body };
    waiting.resolve(verdict);
    if (status !== 200) return;
    this.#held.set(id, verdict);
    this.#leasedUntil = Math.max(this.#leasedUntil, verdict.asked + lease_ms);
    if (reuse_ms > 0) this.#remember(verdict, verdict.asked + reuse_ms);
  }

  #onEnded(id: number, reason: string): void {
    this.#unsent += `release ${id}\n`;
    const verdict = this.#held.get(id);
    if (!verdict) return;
    this.#held.delete(id);
    this.#forget(verdict);
    verdict.end(reason);
  }

  #remember(verdict: Verdict, until: number): void {
    const key = keyOf(verdict.request);
    const previous = this.#known.get(key);
    if (previous) this.#forget(previous);
    // Finding a map's first entry is slow after deletions, so evict in batches.
    if (this.#known.size >= MAX_KNOWN) this.#evict(MAX_KNOWN * 0.95);
    verdict.reuseUntil = until;
    this.#known.set(key, verdict);
  }

  #evict(size: number): void {
    const time = now();
    for (const oldest of this.#known.values()) {
      if (this.#known.size <= size && oldest.reuseUntil > time) return;
      this.#forget(oldest);
    }
  }

  #forget(verdict: Verdict): void {
    if (!verdict.reuseUntil) return;
    verdict.reuseUntil = 0;
    this.#known.delete(keyOf(verdict.request));
    this.#releaseIfUnused(verdict);
  }

  #timeOut(): void {
    this.#evict(MAX_KNOWN);
    this.#send();
    for (const { verdict, reject } of this.#waiting.values()) {
      if (now() < verdict.asked + ANSWER_MS) break;
      this.#waiting.delete(verdict.id);
      reject(new Unavailable(`the workload agent at ${this.#path} failed: no answer in time`));
    }
    if (this.#waiting.size === 0) this.#timer.unref();
  }

  #close(): void {
    this.#socket.destroy();
    clearInterval(this.#timer);
    this.#known.clear();
    for (const { resolve } of this.#waiting.values()) resolve(undefined);
    this.#waiting.clear();
    for (const verdict of this.#held.values()) verdict.end("");
    this.#held.clear();
  }
}

/** The cache key uses only the token's suffix, because hashing a whole token is slow. */
function keyOf({ token = "", scope }: VerifyRequest): string {
  return token.slice(-24) + scope;
}

/** Whether a cached verdict applies. Never with a URL, which implies a proof or a body to check. */
function isSame(known: VerifyRequest, asked: VerifyRequest): boolean {
  return (
    asked.url === undefined &&
    known.token === asked.token &&
    known.resource === asked.resource &&
    known.scope === asked.scope &&
    known.require === asked.require &&
    known.certificate_sha256 === asked.certificate_sha256
  );
}
