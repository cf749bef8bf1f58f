// Sends the last reports when the process exits, or gets SIGTERM or SIGINT.

import type { RequestOptions } from "node:https";
import { Worker } from "node:worker_threads";

const TIMEOUT_MS = 2000;
const listeners = new Set<() => void>();

export function atExit(listener: () => void): void {
  if (listeners.size === 0) {
    const run = () => {
      for (const each of listeners) each();
    };
    process.once("exit", run);
    for (const signal of ["SIGTERM", "SIGINT"] as const) {
      // This listener is gone before the others run, so they behave as they would without it.
      process.prependOnceListener(signal, () => {
        run();
        if (process.listenerCount(signal) === 0) process.kill(process.pid, signal);
      });
    }
  }
  listeners.add(listener);
}

/** Posts each body in turn. The event loop has ended by now, so a thread sends them while this one blocks. */
export function postAtExit(target: () => RequestOptions, bodies: string[]): void {
  if (bodies.length === 0) return;
  const done = new Int32Array(new SharedArrayBuffer(4));
  try {
    const workerData = { target: target(), bodies, done };
    new Worker(POST, { eval: true, execArgv: [], env: {}, workerData }).unref();
    Atomics.wait(done, 0, 0, TIMEOUT_MS);
  } catch {
    // Node's permission model can forbid threads, and a certificate's file may be gone. Neither may change the
    // exit status.
  }
}

/** It ends at the first refusal, so that a closing report never hides an earlier one that was lost. */
const POST = `
  const { target, bodies, done } = require("node:worker_threads").workerData;
  const { request } = require(target.socketPath ? "node:http" : "node:https");
  const finish = () => (Atomics.store(done, 0, 1), Atomics.notify(done, 0));
  const post = () => request(target, next).on("error", finish).end(bodies.shift());
  const next = (response) => response.resume().on("end", bodies.length && response.statusCode < 300 ? post : finish);
  post();
`;
