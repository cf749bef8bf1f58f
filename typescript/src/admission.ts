// Decides whether a request with a token may pass, and reports it.

import type { IncomingMessage, ServerResponse } from "node:http";
import { Body } from "./body.ts";
import { Caller } from "./caller.ts";
import type { Answer, Endpoint } from "./endpoint.ts";
import { NotAllowed, Unavailable } from "./errors.ts";
import { type Evidence, evidence } from "./evidence.ts";
import { Following } from "./following.ts";
import { declaresJson, jsonOf } from "./json-body.ts";
import { authInfo, type Message, mayBeMcp, messagesOf } from "./mcp.ts";
import { Reporter } from "./reporter.ts";
import { isRequestBound, type PerRequest, satisfies } from "./request-binding.ts";
import { RequestReport } from "./request-report.ts";
import { invalidToken, Refusal, unavailable } from "./responses.ts";
import { hasLimits } from "./tool-limits.ts";

const NOT_ACCEPTED = "the token is not accepted: mint a new one, or ask an operator if that is refused";

export interface Policy {
  resource: string;
  scopes: string;
  /** The URL that clients see for the app's root, without a final slash. */
  base: string;
  require: PerRequest | undefined;
  checkTools: boolean;
  maxBodyBytes: number;
  log: (message: string) => void;
}

interface Admitted {
  resource: string;
  caller: Caller;
  report: RequestReport;
}

/** A throttle counts an MCP request whose body cannot be read as a batch of this size. */
const UNREADABLE_CALLS = 100;
const THROTTLE_RETRY_MS = 5000;

/** A second guard for the same service must not redeem a token, or count a call, a second time. */
const ADMITTED = Symbol("admitted");
type Request = IncomingMessage & { [ADMITTED]?: Admitted; auth?: object };

export class Admission {
  readonly #endpoint: Endpoint;
  readonly #reporter: Reporter;
  readonly #policy: Policy;
  /** The tokens of MCP requests that are being monitored for revocation. */
  readonly #ofMcp = new Map<string, Following>();

  constructor(endpoint: Endpoint, policy: Policy) {
    this.#endpoint = endpoint;
    this.#reporter = Reporter.of(endpoint.path);
    this.#policy = policy;
  }

  /** Attaches the caller to the request, or throws. */
  async admit(request: Request, response: ServerResponse): Promise<void> {
    const { resource, base, maxBodyBytes } = this.#policy;
    const body = new Body(request, response);
    const earlier = request[ADMITTED];
    if (earlier?.resource === resource) return this.#admitAgain(request, body, earlier);

    const shown = await evidence(request, body, base, maxBodyBytes).catch((error: unknown) => {
      const unverified = { resource, token: "", method: request.method ?? "" };
      new RequestReport(this.#reporter, unverified).submit([], "MALFORMED");
      throw error;
    });
    const caller = await this.#verify(request, response, shown);
    const token = shown.token ?? "";
    const report = new RequestReport(this.#reporter, { resource, token, method: shown.method });
    let messages: Message[] = [];
    try {
      const found = await this.#messages(request, body, caller);
      messages = found ?? [];
      const further = (found?.length ?? UNREADABLE_CALLS) - 1;
      if (further > 0) await this.#throttle(token, further);
      // A client can delay its body until after a revocation.
      if (caller.stopReason) throw invalidToken(NOT_ACCEPTED);
      this.#checkTools(caller, messages);
    } catch (error) {
      const reason = error instanceof NotAllowed ? error.reason : caller.stopReason;
      // The workload agent has recorded the other calls of a throttled batch.
      const isThrottled = error instanceof Refusal && error.status === 429;
      if (isThrottled) report.submit(messages.slice(0, 1), "AGENT_THROTTLED");
      else report.submit(messages, reason || (error instanceof Unavailable ? "STALE" : "INVALID_REQUEST"));
      throw error;
    }
    report.submit(messages);
    caller.admit(token, report);
    request[ADMITTED] = { resource, caller, report };
    request.auth = authInfo(caller);
  }

  async #admitAgain(request: IncomingMessage, body: Body, { caller, report }: Admitted): Promise<void> {
    const { scopes, require, checkTools } = this.#policy;
    const missing = scopes.split(" ").find((scope) => scope && !caller.scopes.has(scope));
    if (caller.stopReason) {
      report.refuses(caller.stopReason);
      throw invalidToken(NOT_ACCEPTED);
    }
    if (missing) {
      report.refuses("INSUFFICIENT_SCOPE");
      const why = `the token does not have the scope \`${missing}\`: get a token with that scope`;
      const challenge = `Bearer error="insufficient_scope", scope="${missing}"`;
      throw new Refusal(403, "insufficient_scope", why, { "www-authenticate": challenge });
    }
    if (!satisfies(caller.token, require)) {
      report.refuses(isRequestBound(caller.token) ? "NOT_SINGLE_USE" : "NOT_FOR_ONE_REQUEST");
      throw invalidToken(`this request needs a ${require?.replace("_", "-")} token`);
    }
    if (checkTools && hasLimits(caller.claims.tool_calls)) {
      this.#checkTools(caller, (await this.#messages(request, body, caller)) ?? []);
    }
  }

  async #verify(request: IncomingMessage, response: ServerResponse, shown: Evidence): Promise<Caller> {
    const { resource, scopes, require, log } = this.#policy;
    const following = new Following(this.#endpoint, { resource, scope: scopes, require, ...shown }, log);
    const answer = following.known() ?? (await following.verify());
    if (answer.status !== 200) {
      following.close();
      throw this.#refusalOf(answer, shown);
    }
    // If the client disconnected during verification, the `close` event has already fired.
    if (response.closed) {
      following.close();
      const caller = new Caller(answer.said);
      caller.stop("its client disconnected");
      return caller;
    }
    const follower = mayBeMcp(request) ? following.shareIn(this.#ofMcp, shown.token ?? "") : following;
    return follower.callerOf(response, answer.said);
  }

  /** Counts the further calls of a batch. `/verify` has counted the first. */
  async #throttle(token: string, count: number): Promise<void> {
    const body = { resource: this.#policy.resource, token, count };
    const question = { method: "POST", path: "/throttle", body } as const;
    const { status, headers } = await this.#endpoint.ask(question, THROTTLE_RETRY_MS);
    // An older workload agent has no `/throttle`.
    if (status === 204 || status === 404) return;
    if (status !== 429) throw new Unavailable(`the workload agent returned ${status}`);
    const why = "the agent is throttled: try again later, with fewer calls in one request";
    throw new Refusal(429, "throttled", why, { "retry-after": headers["retry-after"] ?? "1" });
  }

  #refusalOf({ status, headers, said }: Answer, shown: Evidence): Refusal {
    const { require, log } = this.#policy;
    const code = String(said.error ?? "invalid_token");
    const why = String(said.error_description ?? `the workload agent returned ${status}`);
    if (status === 429) return new Refusal(429, code, why, { "retry-after": headers["retry-after"] ?? "1" });
    if ([400, 401, 403].includes(status)) {
      return new Refusal(status, code, why, { "www-authenticate": headers["www-authenticate"] ?? "Bearer" });
    }
    const isTooOld = status === 422 && /unknown field `(require|body_sha256)`/.test(why);
    if (isTooOld && shown.body_sha256 && !require) {
      return invalidToken("this service does not accept request-bound tokens");
    }
    const cause = isTooOld ? "the `require` option needs a newer workload agent: upgrade it" : why;
    log(`a request was refused, since its token cannot be checked: ${cause}`);
    return unavailable(headers["retry-after"]);
  }

  /** The request's MCP messages. An unreadable body is refused under tool limits, and else is `undefined`. */
  async #messages(request: IncomingMessage, body: Body, caller: Caller): Promise<Message[] | undefined> {
    const { checkTools, maxBodyBytes } = this.#policy;
    if (checkTools && hasLimits(caller.claims.tool_calls)) {
      return messagesOf(await jsonOf(request, body, maxBodyBytes));
    }
    if (!mayBeMcp(request) || !declaresJson(request)) return [];
    const unread = (error: unknown) => (error instanceof Refusal ? undefined : []);
    return jsonOf(request, body, maxBodyBytes, false).then(messagesOf, unread);
  }

  #checkTools(caller: Caller, messages: readonly Message[]): void {
    if (!this.#policy.checkTools) return;
    for (const { call } of messages) if (call) caller.checkTool(call);
  }
}
