// Holds back calls to a service that has answered 429. All `Auth` objects of a process share this state,
// since a program may create one for each call.

import { type Signal, waitUntil } from "./waiting.ts";

const MAX_ENTRIES = 1000;
const notBefore = new Map<string, number>();

/** Holds back the calls that `key` identifies. Returns until when, by `performance.now()`. */
export function holdBack(key: string, waitMs: number): number {
  const time = performance.now() + waitMs;
  notBefore.delete(key);
  const [oldest] = notBefore.keys();
  if (oldest !== undefined && notBefore.size >= MAX_ENTRIES) notBefore.delete(oldest);
  notBefore.set(key, time);
  return time;
}

/**
 * Waits while calls are held back. A call that cannot wait long enough is not delayed: the service
 * answers it, and the throttle may have been lifted.
 */
export async function waitForTurn(key: string, deadline: number, signal: Signal): Promise<void> {
  const time = notBefore.get(key);
  if (time === undefined) return;
  if (time <= performance.now()) notBefore.delete(key);
  else if (time <= deadline) await waitUntil(time, signal);
}
