// Helpers for reading the time, and for waits that an `AbortSignal` can cancel.

export type Signal = AbortSignal | null | undefined;

/** Keeps a `Retry-After` of 0 from causing a busy loop. */
const MIN_WAIT_MS = 100;
const MAX_TIMER_MS = 2 ** 31 - 1;

/** The wait that a `Retry-After` header asks for (RFC 9110 §10.2.3), if the header is valid. */
export function retryAfterMs(header: string | null | undefined): number | undefined {
  const text = header ?? "";
  const wait = /^\d+(\.\d+)?$/.test(text) ? Number(text) * 1000 : Date.parse(text) - Date.now();
  return Number.isFinite(wait) ? Math.max(wait, MIN_WAIT_MS) : undefined;
}

/** Settles as `awaited` does, or rejects with the signal's reason, as `fetch` does. */
export function unlessAborted<T>(awaited: Promise<T>, signal: Signal): Promise<T> {
  if (!signal) return awaited;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort, { once: true });
    awaited.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

/** Waits until `performance.now()` reaches `time`, or rejects with the signal's reason. */
export async function waitUntil(time: number, signal: Signal): Promise<void> {
  while (performance.now() < time) {
    const left = Math.min(Math.ceil(time - performance.now()), MAX_TIMER_MS);
    await pause(left, signal);
  }
}

export function pause(ms: number, signal?: Signal): Promise<void> {
  let timer: ReturnType<typeof setTimeout>;
  const elapsed = new Promise<void>((resolve) => (timer = setTimeout(resolve, ms)));
  return unlessAborted(elapsed, signal).finally(() => clearTimeout(timer));
}

let wallOffset = Date.now() - performance.now();
let suspendedMs = 0;

/** Monotonic milliseconds. They include the machine's sleep, which only the wall clock shows. */
export function now(): number {
  const monotonic = performance.now();
  const step = Date.now() - monotonic - wallOffset;
  if (Math.abs(step) > 5) {
    wallOffset += step;
    suspendedMs += Math.max(step, 0);
  }
  return monotonic + suspendedMs;
}
