// Sends calls to the workload agent's `/calls` in batches. It does not depend on how their tokens were verified.

import { request } from "node:http";
import { Worker } from "node:worker_threads";
import { type Call, entryOf, type Recorder } from "./request-report.ts";

export type { Call };

const INTERVAL_MS = 400;
/** How long a call stays in the queue at least, so that its handler can still name a tool or refuse it. */
const HOLD_MS = 400;
const TIMEOUT_MS = 2000;
/** Below the workload agent's body limit of 64 KiB. */
const MAX_BATCH_BYTES = 60_000;
const MAX_QUEUE_BYTES = 32 << 20;
/** The approximate size of a queued call without its token. */
const CALL_BYTES = 300;

interface Batch {
  json: string;
  /** The number of calls in `json`, including those that it reports as dropped. */
  count: number;
}

const reporters = new Map<string, Reporter>();

export class Reporter implements Recorder {
  readonly #socket: string;
  /** When each call is due, oldest first. */
  readonly #queue = new Map<Call, number>();
  #bytes = 0;
  #dropped = 0;
  /** A batch that has not reached the workload agent yet. */
  #unsent: Batch | undefined;
  #isScheduled = false;

  /** The process's reporter for a socket. */
  static of(socket: string): Reporter {
    if (reporters.size === 0) {
      const flush = () => {
        for (const reporter of reporters.values()) reporter.#flushAtExit();
      };
      process.once("exit", flush);
      // This listener is gone before the others run, so they behave as they would without it.
      process.prependOnceListener("SIGTERM", () => {
        flush();
        if (process.listenerCount("SIGTERM") === 0) process.kill(process.pid, "SIGTERM");
      });
    }
    const reporter = reporters.get(socket) ?? new Reporter(socket);
    reporters.set(socket, reporter);
    return reporter;
  }

  private constructor(socket: string) {
    this.#socket = socket;
  }

  add(call: Call): void {
    if (this.#bytes + sizeOf(call) > MAX_QUEUE_BYTES) {
      this.#dropped += call.count;
    } else {
      this.#bytes += sizeOf(call);
      this.#queue.set(call, performance.now() + HOLD_MS);
    }
    this.#schedule();
  }

  isQueued(call: Call): boolean {
    return this.#queue.has(call);
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setTimeout(async () => {
      await this.#flush();
      this.#isScheduled = false;
      if (this.#queue.size > 0 || this.#unsent || this.#dropped > 0) this.#schedule();
    }, INTERVAL_MS).unref();
  }

  async #flush(): Promise<void> {
    const now = performance.now();
    for (let batch = this.#next(now); batch; batch = this.#next(now)) {
      const status = await this.#post(batch);
      // The workload agent is starting, and has recorded nothing.
      if (status === 503) this.#unsent = batch;
      if (this.#unsent) return;
      // Any other failure may have been recorded, so it is not sent again.
      if (status !== 204) {
        this.#dropped += batch.count;
        return;
      }
    }
  }

  /** Returns the status, or 0. The batch remains `#unsent` until there is a connection. */
  #post(batch: Batch): Promise<number> {
    this.#unsent = batch;
    return new Promise((resolve) => {
      const sent = request({ ...this.#target(), signal: AbortSignal.timeout(TIMEOUT_MS) });
      sent.on("socket", (socket) => socket.once("connect", () => (this.#unsent = undefined)));
      sent.on("response", (response) => resolve(response.resume().statusCode ?? 0));
      sent.on("error", () => resolve(0)).end(batch.json);
    });
  }

  #target() {
    const headers = { "content-type": "application/json" };
    return { socketPath: this.#socket, agent: false, method: "POST", path: "/calls", headers };
  }

  /** Takes the next batch from the calls that are due at `time`. */
  #next(time: number): Batch | undefined {
    const unsent = this.#unsent;
    this.#unsent = undefined;
    if (unsent) return unsent;
    const tokens = new Map<string, { resource: string; token: string; calls: object[] }>();
    const dropped = this.#dropped;
    let [bytes, count] = [0, dropped];
    for (const [call, due] of this.#queue) {
      if (due > time) break;
      const key = `${call.resource} ${call.token}`;
      const group = tokens.get(key) ?? { resource: call.resource, token: call.token, calls: [] };
      const entry = entryOf(call);
      bytes += JSON.stringify(entry).length + 1 + (tokens.has(key) ? 0 : JSON.stringify(group).length + 1);
      if (bytes > MAX_BATCH_BYTES && tokens.size > 0) break;
      tokens.set(key, group);
      group.calls.push(entry);
      count += call.count;
      this.#queue.delete(call);
      this.#bytes -= sizeOf(call);
    }
    this.#dropped = 0;
    return count > 0 ? { json: JSON.stringify({ tokens: [...tokens.values()], dropped }), count } : undefined;
  }

  /** The event loop has ended by now, so a thread sends the rest while this one blocks. */
  #flushAtExit(): void {
    const batches: string[] = [];
    for (let batch = this.#next(Infinity); batch; batch = this.#next(Infinity)) batches.push(batch.json);
    if (batches.length === 0) return;
    const done = new Int32Array(new SharedArrayBuffer(4));
    const workerData = { target: this.#target(), batches, done };
    try {
      new Worker(SEND_AT_EXIT, { eval: true, execArgv: [], env: {}, workerData }).unref();
      Atomics.wait(done, 0, 0, TIMEOUT_MS);
    } catch {
      // Node's permission model can forbid threads. That must not change the exit status.
    }
  }
}

const SEND_AT_EXIT = `
  const { target, batches, done } = require("node:worker_threads").workerData;
  const finish = () => (Atomics.store(done, 0, 1), Atomics.notify(done, 0));
  const send = () => batches.length === 0
    ? finish()
    : require("node:http").request(target, send).on("error", finish).end(batches.shift());
  send();
`;

function sizeOf(call: Call): number {
  return call.token.length + CALL_BYTES;
}
