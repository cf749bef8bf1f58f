import { setMaxListeners } from "node:events";
import { setTimeout as pause } from "node:timers/promises";
import { Caller, UNMONITORED } from "./caller.ts";
import type { Conversation, Endpoint } from "./endpoint.ts";
import type { Lifetime } from "./exchange.ts";
import { LeaseConnection, type Verdict } from "./lease.ts";
import * as reasons from "./reasons.ts";
import { isRequestBound } from "./request-binding.ts";
import { type Answer, checksHeader, type VerifyRequest } from "./transport.ts";
import { unlessAborted } from "./waiting.ts";

/** How long work may continue while the status of its caller's token is unknown. */
const UNKNOWN_MS = 5000;
/** How long a token is monitored after its last request, if work may outlive that request. */
const DETACHED_MS = 3_600_000;
/** Beyond this number of such tokens, the work of the oldest is stopped early. */
const MAX_DETACHED = 1000;
const detached = new Set<Following>();
/** The detached tokens that are request-bound. One client can send thousands, so they are evicted first. */
const detachedBound = new Set<Following>();

/**
 * Verifies one token, and monitors it while work continues. It uses the process's `/lease` connection.
 * It opens a `/verify` connection of its own if the shared one cannot be opened or has closed.
 */
export class Following {
  readonly #endpoint: Endpoint;
  readonly #question: VerifyRequest;
  readonly #checksTools: boolean;
  readonly #shared: LeaseConnection;
  #verdict: Verdict | undefined;
  readonly #log: (message: string) => void;
  readonly #abort = new AbortController();
  #conversation: Conversation | undefined;
  #isOver = false;
  #isRequestBound = false;
  /** The first caller. All share its signal. */
  #caller: Caller | undefined;
  #openResponses = 0;
  #timer: NodeJS.Timeout | undefined;
  /** Set if work may outlive a complete response. Called when the token is no longer followed. */
  #unshare: (() => void) | undefined;

  constructor(
    endpoint: Endpoint,
    question: VerifyRequest,
    checksTools: boolean,
    log: (message: string) => void,
  ) {
    this.#endpoint = endpoint;
    this.#question = question;
    this.#checksTools = checksTools;
    this.#log = log;
    this.#shared = LeaseConnection.to(endpoint.path, checksTools);
  }

  /** The answer for a known token, without a round trip. */
  known(): Answer | undefined {
    return this.#use(this.#shared.known(this.#question));
  }

  /** Whether the token is valid. The service reports an accepted call. */
  async verify(): Promise<Answer> {
    return this.#use(await this.#shared.ask(this.#question)) ?? this.#ask("deferred");
  }

  #use(verdict: Verdict | undefined): Answer | undefined {
    if (!verdict?.answer) return undefined;
    this.#verdict = verdict;
    const { status, headers, said } = verdict.answer;
    // A handler must not change the claims of later requests.
    const copy = said.tool_calls ? JSON.parse(JSON.stringify(said)) : { ...said };
    for (const name in copy) if (Array.isArray(copy[name])) copy[name] = [...copy[name]];
    return { status, headers, said: copy };
  }

  /** Whether the token is valid. `report` says if the service will report this as a call. */
  async #ask(report: "deferred" | "none"): Promise<Answer> {
    const body = { ...this.#question, follow: true };
    const question = {
      method: "POST",
      path: "/verify",
      body,
      headers: { "chancery-report": report, ...checksHeader(this.#checksTools) },
    } as const;
    this.#conversation = await this.#endpoint.converse(question, UNKNOWN_MS);
    // Monitoring a token must not keep the process alive.
    this.#conversation.unref();
    return this.#conversation.answer;
  }

  /**
   * Follow the token after its responses are complete too, over one connection for all of its requests.
   * Returns the instance that does so.
   */
  shareIn(shared: Map<string, Following>, token: string): Following {
    const existing = shared.get(token);
    if (existing) {
      this.close();
      return existing;
    }
    shared.set(token, this);
    this.#isRequestBound = isRequestBound(token);
    this.#unshare = () => shared.delete(token);
    setMaxListeners(0, this.#abort.signal);
    return this;
  }

  /** The caller of a request, whose work is stopped when the token is revoked. */
  callerOf(response: Lifetime, claims: Record<string, unknown>): Caller {
    const caller = new Caller(claims, this.#abort, this);
    if (!this.#caller) {
      this.#caller = caller;
      if (this.#verdict && this.#verdict.ended === undefined) this.#verdict.listeners.add(this.#onEnded);
      else this.#onEnded(this.#verdict?.ended ?? "");
    }
    this.#openResponses += 1;
    this.#forget();
    response.on("close", () => {
      const isComplete = response.writableFinished;
      caller.afterHolds(() => {
        // MCP's SSE transport acknowledges a message with 202, and then runs the tool.
        if (isComplete && !(this.#unshare && response.statusCode === 202)) caller.end();
        this.#openResponses -= 1;
        if (this.#openResponses > 0 || this.#isOver) return;
        if (isComplete && !this.#unshare) this.close();
        else this.#detach();
      });
    });
    return caller;
  }

  async confirm(): Promise<void> {
    const { resource, token } = this.#question;
    const asked = this.#endpoint.ask(
      { method: "POST", path: "/ended", body: { resource, token } },
      UNKNOWN_MS,
    );
    const answer = await unlessAborted(asked, AbortSignal.timeout(UNKNOWN_MS)).catch(() => undefined);
    if (answer?.said.ended !== null) this.#onEnded(String(answer?.said.ended || reasons.STALE));
  }

  close(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#verdict?.listeners.delete(this.#onEnded);
    if (this.#verdict) this.#shared.leave(this.#verdict);
    this.#conversation?.close();
    this.#unshare?.();
    this.#forget();
  }

  /** An empty reason means that the shared connection closed, so monitoring moves to a dedicated one. */
  readonly #onEnded = (reason: string): void => {
    if (this.#isOver) return;
    if (!reason) {
      void this.#untilStopped().then(this.#onEnded);
      return;
    }
    this.close();
    if (this.#caller) this.#log(this.#caller.revoke(reason));
  };

  #abandon(): void {
    this.close();
    this.#caller?.stop(UNMONITORED);
  }

  #forget(): void {
    if (!this.#timer) return;
    detached.delete(this);
    detachedBound.delete(this);
    clearTimeout(this.#timer);
  }

  #detach(): void {
    const [oldest] = detachedBound.size > 0 ? detachedBound : detached;
    if (oldest && detached.size >= MAX_DETACHED) oldest.#abandon();
    detached.add(this);
    if (this.#isRequestBound) detachedBound.add(this);
    this.#timer = setTimeout(() => this.#abandon(), DETACHED_MS).unref();
  }

  /** Waits until the work must stop, and returns the reason code. */
  async #untilStopped(): Promise<string> {
    while (!this.#isOver) {
      const said = await this.#conversation?.next().catch(() => undefined);
      if (said) return String(said.reason);
      // If the work is still running, the connection closed because the workload agent restarted.
      if (!this.#isOver && !(await this.#askAgain())) return reasons.STALE;
    }
    return "";
  }

  async #askAgain(): Promise<boolean> {
    const end = Date.now() + UNKNOWN_MS;
    while (!this.#isOver && Date.now() < end) {
      await pause(100);
      const answer = await this.#ask("none").catch(() => undefined);
      if (this.#isOver) this.#conversation?.close();
      if (answer?.status !== 503) return answer?.status === 200;
      this.#conversation?.close();
    }
    return false;
  }
}
