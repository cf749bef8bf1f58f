import { NotAllowed, Stopped } from "./errors.ts";
import * as reasons from "./reasons.ts";
import { claimsOf } from "./request-binding.ts";
import { refusal, type ToolCall } from "./tool-limits.ts";

/** @internal Learns what a handler does with a request. */
export interface Observer {
  usesTool(tool: string): void;
  refuses(reason: string, tool?: string): void;
  /** Sends what has not been reported, unless that happens in the background. It never rejects. */
  send(): Promise<unknown> | undefined;
}

/** @internal Watches the token of a request for revocation. */
export interface Monitor {
  /** Checks for a revocation now, and aborts the caller's signal unless the token is confirmed valid. */
  confirm(): Promise<void>;
  waitUntil?(released: Promise<void>): void;
}

/** Keeps a caller's token monitored for revocation after the response has been sent. */
export interface Hold {
  /**
   * Ends the hold. Call this when the work that continued after the response has finished. Further calls do
   * nothing.
   */
  release(): void;
}

/** The reason codes of stops. Reading one from a signal would create the signal, which is slow. */
const stopReasons = new WeakMap<AbortController, string>();

/** The agent or person whose token came with a request. */
export class Caller {
  /**
   * The claims that the verifier returned, which may be a subset of the token's claims. Use `claim(name)` to
   * read the others.
   */
  readonly claims: Readonly<Record<string, unknown>>;
  /** The token's subject: an agent, or the person on whose behalf an agent acts. */
  readonly subject: string;
  /** The agents that act for the subject, starting with the direct caller. */
  readonly actors: readonly string[];
  readonly scopes: ReadonlySet<string>;
  /** The owners of the agents in the token. */
  readonly owners: readonly string[];
  readonly #monitor: Monitor | undefined;
  readonly #abort: AbortController;
  #token = "";
  #payload: Map<string, unknown> | undefined;
  #observer: Observer | undefined;
  #hasEnded = false;
  #holds = 0;
  readonly #onReleased: (() => void)[] = [];

  constructor(claims: Record<string, unknown>, abort = new AbortController(), monitor?: Monitor) {
    this.#monitor = monitor;
    this.#abort = abort;
    this.claims = claims;
    this.subject = String(claims.sub ?? "");
    this.actors = Array.isArray(claims.act) ? claims.act.map(String) : [];
    this.owners = Array.isArray(claims.own) ? claims.own.map(String) : [];
    this.scopes = new Set(
      String(claims.scope ?? "")
        .split(" ")
        .filter(Boolean),
    );
  }

  /** The caller's token. To act on the caller's behalf, pass it to `Auth` as `subjectToken`. */
  get token(): string {
    return this.#token;
  }

  /** The tenant that the token is for, if it has one. */
  get tenant(): string | undefined {
    return this.claim("tenant") as string | undefined;
  }

  /**
   * Returns a claim of the verified token, or undefined. A custom claim is a string or an array of strings.
   */
  claim(name: string): unknown {
    this.#payload ??= new Map(Object.entries(this.#token ? claimsOf(this.#token) : this.claims));
    return this.#payload.get(name);
  }

  /** Aborted as soon as the token is revoked. Pass it to every operation that the request awaits. */
  get signal(): AbortSignal {
    return this.#abort.signal;
  }

  /** Throws `Stopped` if the token is no longer valid. Call it before each step that cannot be undone. */
  check(): void {
    const { reason } = this.signal;
    if (reason instanceof Stopped && reason.reason) this.#observer?.refuses(reason.reason);
    this.signal.throwIfAborted();
    if (this.#hasEnded) throw this.#stopped("its request has ended");
  }

  /** Like `check`, but first asks the workload agent or a node whether the token has been revoked. */
  async confirm(): Promise<void> {
    this.check();
    await this.#monitor?.confirm();
    this.check();
  }

  /**
   * Keeps `check` and `signal` working after the response, until the returned hold is released. Call this
   * before the response ends. A hold does not extend the token's lifetime.
   */
  hold(): Hold {
    this.check();
    this.#holds += 1;
    let done: (() => void) | undefined;
    const released = new Promise<void>((resolve) => (done = resolve));
    this.#monitor?.waitUntil?.(released);
    const release = () => {
      if (!done) return;
      done();
      done = undefined;
      if (--this.#holds === 0) this.#onReleased.pop()?.();
    };
    return { release };
  }

  /** Throws `NotAllowed` if the token's tool call limits forbid this call. */
  checkTool(call: ToolCall): void {
    const why = refusal(this.claims.tool_calls, call);
    if (why) {
      const error = new NotAllowed(`${this.subject} may not do this: ${why}`);
      this.#observer?.refuses(error.reason, call.tool);
      throw error;
    }
    this.#observer?.usesTool(call.tool);
  }

  /** @internal */
  admit(token: string, observer: Observer): void {
    this.#token = token;
    this.#observer = observer;
  }

  /** @internal Reports the call, before a response after which the runtime may freeze the process. */
  report(): Promise<unknown> | undefined {
    return this.#observer?.send();
  }

  /** @internal */
  stop(why: string, reason = ""): void {
    if (!this.signal.aborted) stopReasons.set(this.#abort, reason);
    this.#abort.abort(this.#stopped(why, reason));
  }

  /** @internal */
  get stopReason(): string | undefined {
    return stopReasons.get(this.#abort);
  }

  /**
   * @internal Calls `listener` once every `Hold` on this caller has been released, or at once if none exists.
   */
  afterHolds(listener: () => void): void {
    if (this.#holds === 0) listener();
    else this.#onReleased.push(listener);
  }

  /**
   * @internal Aborts the caller's work because its token was revoked, or can no longer be verified (`reason`
   * is `STALE`). Returns a message for the log.
   */
  revoke(reason: string): string {
    const why =
      reason === reasons.STALE ? "its token can no longer be verified" : `its token was revoked (${reason})`;
    this.stop(why, reason);
    return `work for ${this.subject} was stopped: ${why}`;
  }

  /** @internal The response has been sent. */
  end(): void {
    this.#hasEnded = true;
  }

  #stopped(why: string, reason = ""): Stopped {
    return new Stopped(`${this.subject} may not continue: ${why}`, "", reason);
  }
}

/** @internal */
export const UNMONITORED = "its request has ended, and its token is no longer monitored";

interface WithAuth {
  extra?: Record<string, unknown>;
}

/** An object that carries the caller: a request, or the context that an MCP server passes to tools. */
export interface CallerSource {
  auth?: WithAuth | undefined;
  authInfo?: WithAuth | undefined;
  http?: { authInfo?: WithAuth | undefined } | undefined;
}

/** Returns a request's caller. Use `caller(req)` in a route, and `caller(extra)` in an MCP tool. */
export function caller(source: object): Caller {
  const found = findCaller(source);
  if (!found) throw new TypeError("no caller: this request did not go through protect()");
  return found;
}

/** @internal */
export function findCaller(source: object): Caller | undefined {
  const { auth, authInfo, http } = source as CallerSource;
  const found = (auth ?? authInfo ?? http?.authInfo)?.extra?.caller;
  return found instanceof Caller ? found : undefined;
}
