// Reports the calls of a process that reuses verdicts. Reports are numbered, so a repeated one counts once.
// An open report promises another, so a process that is killed leaves a gap in the call log.

import { randomInt } from "node:crypto";
import { setTimeout as pause } from "node:timers/promises";
import type { SecureContextOptions } from "node:tls";
import { urlToHttpOptions } from "node:url";
import { CallQueue, MAX_QUEUE_BYTES } from "./call-queue.ts";
import { Unavailable } from "./errors.ts";
import { atExit, postAtExit } from "./exit.ts";
import type { NodeChecks } from "./node-checks.ts";
import { ATTEMPT_MS, type Nodes } from "./nodes.ts";
import type { Call, Recorder } from "./request-report.ts";
import { Misconfigured } from "./responses.ts";
import { now } from "./waiting.ts";

const CHECK_MS = 200;
const INTERVAL_MS = 2000;
/** This much is sent without waiting for the interval. */
const SEND_BYTES = 2 << 20;
/** There are no hits if calls have waited for longer than this. A miss waits as long for reports to open. */
const MAX_DELAY_MS = 5000;
/** The gap that a broken promise leaves in the call log covers at least this long. */
const OVERDUE_MS = 10_000;
/** After this long without a call, the process closes its reports, and sends nothing more. */
const IDLE_MS = 10_000;

interface Report {
  body: object;
  count: number;
}

export class HitReporter implements Recorder {
  readonly #checks: NodeChecks;
  readonly #queue = new CallQueue();
  readonly #process = randomInt(2 ** 48 - 1);
  #sequence = 0;
  /** The reports that are repeated until a node acknowledges them, oldest first. */
  readonly #unsent = new Set<Report>();
  /** When the last acknowledged round of open reports began. */
  #openedAt = -Infinity;
  /** Calls wait for this while the reports are being opened. */
  #opening: PromiseWithResolvers<void> | undefined;
  #hasFailedToOpen = false;
  #wantedAt = 0;
  #isRunning = false;
  #isExiting = false;

  constructor(checks: NodeChecks, nodes: Nodes, tls: () => SecureContextOptions) {
    this.#checks = checks;
    atExit(() => {
      if (!this.#isRunning) return;
      // A program that handles the signal may serve further calls. Nodes record those.
      this.#isExiting = true;
      // The reports stay unsent, so that such a program repeats them if this attempt fails.
      while (!this.#queue.isEmpty) this.#next(Infinity, true);
      const reports = [...this.#unsent, this.#next(Infinity, false)];
      const url = urlToHttpOptions(new URL(`${nodes.url}/v1/calls`));
      const bodies = reports.map(({ body }) => JSON.stringify(body));
      postAtExit(() => ({ ...url, ...tls(), method: "POST", headers: checks.headers }), bodies);
    });
  }

  /** Whether a verdict may be reused now. Opens the reports for later calls, or keeps them open. */
  allowsHit(time: number): boolean {
    if (!this.#isExiting) this.#want(time);
    return time < this.#openedAt + MAX_DELAY_MS && this.#hasRoom();
  }

  /** Whether to report a call that a node is about to check. Waits for the reports to open. */
  async takesMiss(): Promise<boolean> {
    if (this.#isExiting) return false;
    this.#want(now());
    const isPromised = () => now() < this.#openedAt + OVERDUE_MS;
    if (!isPromised() && !this.#hasFailedToOpen) await this.#untilOpen();
    return isPromised() && this.#hasRoom();
  }

  #hasRoom(): boolean {
    return this.#queue.bytes < MAX_QUEUE_BYTES / 2 && !this.#isExiting;
  }

  #untilOpen(): Promise<void> {
    if (!this.#opening) {
      this.#opening = Promise.withResolvers();
      const timer = setTimeout(() => this.#endOpening({ hasFailed: true }), MAX_DELAY_MS);
      void this.#opening.promise.then(() => clearTimeout(timer));
    }
    return this.#opening.promise;
  }

  #endOpening({ hasFailed }: { hasFailed: boolean }): void {
    this.#hasFailedToOpen = hasFailed;
    this.#opening?.resolve();
    this.#opening = undefined;
  }

  add(call: Call): void {
    this.#queue.add(call);
    if (!this.#isRunning) this.#want(now());
  }

  isQueued(call: Call): boolean {
    return this.#queue.has(call);
  }

  #want(time: number): void {
    this.#wantedAt = time;
    if (!this.#isRunning) void this.#run();
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    const isIdle = () => now() > this.#wantedAt + IDLE_MS && this.#queue.isEmpty;
    for (let began = -Infinity; ; await pause(CHECK_MS, undefined, { ref: false })) {
      if (now() < began + INTERVAL_MS && (this.#queue.bytes < SEND_BYTES || this.#unsent.size > 0)) continue;
      began = now();
      const isOpen = !isIdle() && !this.#isExiting;
      if (!isOpen) [this.#openedAt, this.#hasFailedToOpen] = [-Infinity, false];
      if (!(await this.#sendDue(isOpen))) continue;
      if (isOpen) {
        this.#openedAt = began;
        this.#endOpening({ hasFailed: false });
      } else if (this.#opening) began = -Infinity;
      else if (isIdle() && this.#unsent.size === 0) break;
    }
    this.#isRunning = false;
  }

  /** Sends the calls that are due, or else an empty report. Returns whether all were acknowledged. */
  async #sendDue(isOpen: boolean): Promise<boolean> {
    const time = performance.now();
    for (const report of this.#unsent) if (!(await this.#send(report))) return false;
    do {
      if (!(await this.#send(this.#next(time, isOpen)))) return false;
    } while (this.#queue.hasDue(time));
    return true;
  }

  async #send(report: Report): Promise<boolean> {
    try {
      if ((await this.#checks.ask("/v1/calls", report.body, {}, now() + ATTEMPT_MS)).status !== 204)
        return false;
      this.#unsent.delete(report);
      return true;
    } catch (error) {
      // The cluster may never take this report, which must not hold up later ones.
      if (error instanceof Misconfigured) {
        this.#queue.addDropped(report.count);
        this.#unsent.delete(report);
        this.#openedAt = -Infinity;
      }
      if (!(error instanceof Unavailable)) this.#endOpening({ hasFailed: true });
      return false;
    }
  }

  #next(time: number, open: boolean): Report {
    const { report, count } = this.#queue.take(time);
    this.#sequence += 1;
    const number = { process: this.#process, sequence: this.#sequence, open };
    const next = { body: { ...report, number }, count };
    // An empty report is replaced instead of repeated, because a node remembers that it refused it.
    if (count > 0) this.#unsent.add(next);
    return next;
  }
}
