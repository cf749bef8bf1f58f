// Turns one request into the calls that are reported for it.

import type { Observer } from "./caller.ts";
import type { Message } from "./mcp.ts";
import type { Call, Reporter } from "./reporter.ts";

/** The further messages of a batch are only counted, so that one request cannot fill the queue. */
const MAX_LISTED = 100;

export class RequestReport implements Observer {
  readonly #reporter: Reporter;
  readonly #request: Pick<Call, "resource" | "token" | "method">;
  #calls: Call[] = [];

  constructor(reporter: Reporter, request: Pick<Call, "resource" | "token" | "method">) {
    this.#reporter = reporter;
    this.#request = request;
  }

  /** Reports a call for each MCP message, or one for the request if it has none. */
  submit(messages: readonly Message[], refusal = ""): void {
    const whole = { ...this.#request, timeMs: Date.now(), count: 1, tool: "", refusal };
    this.#calls = messages.slice(0, MAX_LISTED).map(({ method, call }) => {
      return { ...whole, method: loggable(method, 64), tool: loggable(call?.tool, 128) };
    });
    if (messages.length === 0) this.#calls.push(whole);
    if (messages.length > MAX_LISTED) this.#calls.push({ ...whole, count: messages.length - MAX_LISTED });
    for (const call of this.#calls) this.#reporter.add(call);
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
    if (!this.#reporter.isQueued(call)) this.#reporter.add({ ...call, ...change, timeMs: Date.now() });
    Object.assign(call, change);
  }
}

/** The call log takes only short names in visible ASCII. */
function loggable(name: string | undefined, maxLength: number): string {
  return name && name.length <= maxLength && /^[!-~]+$/.test(name) ? name : "";
}
