// Turns one request into the calls that are reported for it.

import type { Observer } from "./caller.ts";
import type { Message } from "./mcp.ts";

/** The further messages of a batch are only counted, so that one request cannot fill the queue. */
const MAX_LISTED = 100;

/** A call. Its tool and its refusal can be changed while it is queued. */
export interface Call {
  readonly resource: string;
  readonly token: string;
  readonly timeMs: number;
  readonly count: number;
  readonly method: string;
  tool: string;
  /** The reason code, or empty if the call was accepted. */
  refusal: string;
}

export interface Recorder {
  add(call: Call): void;
  /**
   * Whether `call` is still waiting to be sent to the call log. If so, a later refusal updates `call` instead
   * of adding a second entry. A recorder that sends nothing always returns true.
   */
  isQueued(call: Call): boolean;
  /**
   * Sends the added calls to the call log. A recorder that sends them in the background omits this method.
   */
  flush?(): Promise<void>;
}

export class RequestReport implements Observer {
  readonly #recorder: Recorder;
  readonly #request: Pick<Call, "resource" | "token" | "method">;
  #calls: Call[] = [];

  constructor(recorder: Recorder, request: Pick<Call, "resource" | "token" | "method">) {
    this.#recorder = recorder;
    this.#request = request;
  }

  /** Reports a call for each MCP message, or one for the request if it has none. */
  submit(messages: readonly Message[], refusal = ""): Promise<void> | undefined {
    const whole = { ...this.#request, timeMs: Date.now(), count: 1, tool: "", refusal };
    this.#calls = messages.slice(0, MAX_LISTED).map(({ method, call }) => {
      return { ...whole, method: loggable(method, 64), tool: loggable(call?.tool, 128) };
    });
    if (messages.length === 0) this.#calls.push(whole);
    if (messages.length > MAX_LISTED) this.#calls.push({ ...whole, count: messages.length - MAX_LISTED });
    for (const call of this.#calls) this.#recorder.add(call);
    return this.#recorder.flush?.();
  }

  usesTool(tool: string): void {
    const [call] = this.#calls;
    if (call && this.#calls.length === 1) call.tool ||= loggable(tool, 128);
  }

  refuses(reason: string, tool?: string): void {
    const index = this.#calls.findIndex((it) => it.tool === tool && !it.refusal);
    const call = this.#calls[Math.max(index, 0)];
    if (!call || call.refusal) return;
    const change = { refusal: reason, tool: call.tool || loggable(tool, 128) };
    // A call that has been sent as accepted cannot be changed, so its refusal is an entry of its own.
    if (!this.#recorder.isQueued(call)) this.#recorder.add({ ...call, ...change, timeMs: Date.now() });
    Object.assign(call, change);
  }
}

/** Converts a call to its entry in the body of a `/calls` request. */
export function entryOf({ timeMs, count, method, tool, refusal }: Call): object {
  return {
    time_ms: timeMs,
    ...(count > 1 && { count }),
    ...(method && { method }),
    ...(tool && { tool }),
    ...(refusal ? { outcome: "refused", reason: refusal } : { outcome: "accepted" }),
  };
}

/** The call log takes only short names in visible ASCII. */
function loggable(name: string | undefined, maxLength: number): string {
  return name && name.length <= maxLength && /^[!-~]+$/.test(name) ? name : "";
}
