// Holds calls until they are reported, and splits them into the bodies of `/calls` requests.

import { type Call, entryOf } from "./request-report.ts";

/** How long a call stays in the queue at least, so that its handler can still name a tool or refuse it. */
const HOLD_MS = 400;
/** Below the body limit of 64 KiB. */
const MAX_BATCH_BYTES = 60_000;
export const MAX_QUEUE_BYTES = 32 << 20;
/** The approximate size of a queued call without its token. */
const CALL_BYTES = 300;

interface TokenCalls {
  resource: string;
  token: string;
  calls: object[];
}

export interface Batch {
  report: { tokens: TokenCalls[]; dropped: number };
  /** The number of calls in `report`, including those that it reports as dropped. */
  count: number;
}

export class CallQueue {
  /** When each call is due, oldest first. */
  readonly #due = new Map<Call, number>();
  #bytes = 0;
  #dropped = 0;

  get bytes(): number {
    return this.#bytes;
  }

  get isEmpty(): boolean {
    return this.#due.size === 0 && this.#dropped === 0;
  }

  add(call: Call): void {
    if (this.#bytes + sizeOf(call) > MAX_QUEUE_BYTES) {
      this.#dropped += call.count;
    } else {
      this.#bytes += sizeOf(call);
      this.#due.set(call, performance.now() + HOLD_MS);
    }
  }

  /** Makes the next batch report these calls as a gap. */
  addDropped(count: number): void {
    this.#dropped += count;
  }

  has(call: Call): boolean {
    return this.#due.has(call);
  }

  hasDue(time: number): boolean {
    return (this.#due.values().next().value ?? Infinity) <= time;
  }

  /** Takes the calls that are due at `time`, as far as they fit into one request. There may be none. */
  take(time: number): Batch {
    const tokens = new Map<string, TokenCalls>();
    const dropped = this.#dropped;
    let [bytes, count] = [0, dropped];
    for (const [call, due] of this.#due) {
      if (due > time) break;
      const key = `${call.resource} ${call.token}`;
      const group = tokens.get(key) ?? { resource: call.resource, token: call.token, calls: [] };
      const entry = entryOf(call);
      bytes += JSON.stringify(entry).length + 1 + (tokens.has(key) ? 0 : JSON.stringify(group).length + 1);
      if (bytes > MAX_BATCH_BYTES && tokens.size > 0) break;
      tokens.set(key, group);
      group.calls.push(entry);
      count += call.count;
      this.#due.delete(call);
      this.#bytes -= sizeOf(call);
    }
    this.#dropped = 0;
    return { report: { tokens: [...tokens.values()], dropped }, count };
  }
}

function sizeOf(call: Call): number {
  return call.token.length + CALL_BYTES;
}
