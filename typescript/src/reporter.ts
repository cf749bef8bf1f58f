// Sends calls to the workload agent's `/calls` in batches. It does not depend on how their tokens were verified.

import { request } from "node:http";
import { type Batch, CallQueue } from "./call-queue.ts";
import { atExit, postAtExit } from "./exit.ts";
import type { Call, Recorder } from "./request-report.ts";

export type { Call };

const INTERVAL_MS = 400;
const TIMEOUT_MS = 2000;

const reporters = new Map<string, Reporter>();

export class Reporter implements Recorder {
  readonly #socket: string;
  readonly #queue = new CallQueue();
  /** A batch that has not reached the workload agent yet. */
  #unsent: Batch | undefined;
  #isScheduled = false;

  /** The process's reporter for a socket. */
  static of(socket: string): Reporter {
    const reporter = reporters.get(socket) ?? new Reporter(socket);
    reporters.set(socket, reporter);
    return reporter;
  }

  private constructor(socket: string) {
    this.#socket = socket;
    atExit(() => this.#flushAtExit());
  }

  add(call: Call): void {
    this.#queue.add(call);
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
      if (!this.#queue.isEmpty || this.#unsent) this.#schedule();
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
        this.#queue.addDropped(batch.count);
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
      sent.on("error", () => resolve(0)).end(JSON.stringify(batch.report));
    });
  }

  #target() {
    const headers = { "content-type": "application/json" };
    return { socketPath: this.#socket, agent: false, method: "POST", path: "/calls", headers };
  }

  /** Takes the next batch from the calls that are due at `time`. */
  #next(time: number): Batch | undefined {
    const batch = this.#unsent ?? this.#queue.take(time);
    this.#unsent = undefined;
    return batch.count > 0 ? batch : undefined;
  }

  #flushAtExit(): void {
    const bodies: string[] = [];
    for (let batch = this.#next(Infinity); batch; batch = this.#next(Infinity)) {
      bodies.push(JSON.stringify(batch.report));
    }
    postAtExit(() => this.#target(), bodies);
  }
}
