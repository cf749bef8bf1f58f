// Decides whether a request with a token may pass, and reports it.

import type { Caller } from "./caller.ts";
import { NotAllowed, Unavailable } from "./errors.ts";
import { evidence, pathOf } from "./evidence.ts";
import type { Exchange, Incoming } from "./exchange.ts";
import { declaresJson, jsonOf } from "./json-body.ts";
import { authInfo, type Message, mayBeMcp, messagesOf } from "./mcp.ts";
import { accept, fingerprint, type Sha256, wasAccepted } from "./proofs.ts";
import type { PublicUrl } from "./public-url.ts";
import * as reasons from "./reasons.ts";
import { isRequestBound, type PerRequest, satisfies } from "./request-binding.ts";
import { type Recorder, RequestReport } from "./request-report.ts";
import { invalidToken, Refusal, replayed, stopped, unavailable } from "./responses.ts";
import { hasLimits } from "./tool-limits.ts";
import type { Answer, Verifier } from "./transport.ts";

const NOT_ACCEPTED = "the token is not accepted: mint a new one, or ask an operator if that is refused";

export interface Policy {
  resource: string;
  scopes: string;
  url: PublicUrl;
  require: PerRequest | undefined;
  checkTools: boolean;
  maxBodyBytes: number;
  log: (message: string) => void;
  sha256: Sha256;
}

interface Admitted {
  resource: string;
  caller: Caller;
  report: RequestReport;
  /** Whether the verifier was told that tool limits are checked. */
  checksTools: boolean;
}

/** A throttle counts an MCP request whose body cannot be read as a batch of this size. */
const UNREADABLE_CALLS = 100;

/** A second guard for the same service must not redeem a token, or count a call, a second time. */
const ADMITTED = Symbol("admitted");
type Request = Incoming & { [ADMITTED]?: Admitted; auth?: object };

export class Admission {
  readonly #verifier: Verifier;
  readonly #policy: Policy;

  constructor(verifier: Verifier, policy: Policy) {
    this.#verifier = verifier;
    this.#policy = policy;
  }

  /** Attaches the caller to the request and returns it, or throws. */
  async admit(exchange: Exchange & { request: Request }): Promise<Caller> {
    const { resource, scopes, require, url, maxBodyBytes, log } = this.#policy;
    const { request } = exchange;
    // Only the path may allow this, because the caller chooses the body and the headers. The messages of a
    // WebSocket never pass through here.
    const isMcp = url.isMcp(pathOf(request)) && !/websocket/i.test(request.headers.upgrade ?? "");
    const isInspected = exchange.tool === undefined ? isMcp : exchange.tool !== null;
    const checksTools = !this.#policy.checkTools || isInspected;
    const earlier = request[ADMITTED];
    if (earlier?.resource === resource) {
      await this.#admitAgain(exchange, earlier, checksTools);
      return earlier.caller;
    }

    const reportOf = (token: string, recorder: Recorder = this.#verifier.recorder()) =>
      new RequestReport(recorder, { resource, token, method: request.method ?? "GET" }, exchange, log);
    const shown = await evidence(exchange, url, maxBodyBytes).catch(async (error: unknown) => {
      await reportOf("").submit([], reasons.MALFORMED);
      throw error;
    });
    const token = shown.token ?? "";
    const proof = shown.dpop && (await fingerprint(shown.dpop, this.#policy.sha256));
    const refuseReplay = async () => {
      await reportOf(token).submit([], reasons.INVALID_DPOP_PROOF);
      throw replayed();
    };
    if (proof && wasAccepted(proof)) return refuseReplay();
    const question = { resource, scope: scopes, require, ...shown };
    const verdict = await this.#verifier.verify(question, exchange, checksTools);
    if ("status" in verdict) throw this.#refusalOf(verdict);
    if (proof && !accept(proof, verdict.isReused)) return refuseReplay();
    const { caller, recorder, isRecorded } = verdict;
    const report = reportOf(token, recorder);
    let messages: Message[] = [];
    try {
      const found = await this.#messages(exchange, caller);
      messages = found ?? [];
      const further = (found?.length ?? UNREADABLE_CALLS) - 1;
      if (further > 0) await this.#throttle(token, further);
      // A client can delay its body until after a revocation.
      if (caller.stopReason) throw invalidToken(NOT_ACCEPTED);
      this.#checkTools(caller, messages);
    } catch (error) {
      const reason = error instanceof NotAllowed ? error.reason : caller.stopReason;
      // If a batch of MCP calls was throttled, report only its first call. The request to the `/throttle`
      // endpoint has already recorded the other calls.
      const isThrottled = error instanceof Refusal && error.status === 429;
      if (isThrottled) await report.submit(messages.slice(0, 1), reasons.AGENT_THROTTLED);
      else
        await report.submit(
          messages,
          reason || (error instanceof Unavailable ? reasons.STALE : reasons.INVALID_REQUEST),
        );
      throw error;
    }
    const isChecked = this.#policy.checkTools && messages.some(({ call }) => call);
    if (isRecorded) report.assumeSubmitted();
    else if (hasLimits(caller.claims.tool_calls) && !isChecked) report.submitLater(messages);
    else await report.submit(messages);
    caller.admit(token, report);
    request[ADMITTED] = { resource, caller, report, checksTools };
    request.auth = authInfo(caller);
    return caller;
  }

  async #admitAgain(exchange: Exchange, earlier: Admitted, checksTools: boolean): Promise<void> {
    const { caller, report } = earlier;
    const { scopes, require, checkTools } = this.#policy;
    const missing = scopes.split(" ").find((scope) => scope && !caller.scopes.has(scope));
    if (caller.stopReason) {
      report.refuses(caller.stopReason);
      // Respond with `stopped` (403), which clients do not retry. A retry could repeat work, because an
      // earlier `protect` middleware admitted this request and other middleware may have acted on it since.
      throw stopped(NOT_ACCEPTED);
    }
    if (missing) {
      report.refuses(reasons.INSUFFICIENT_SCOPE);
      const why = `the token does not have the scope \`${missing}\`: get a token with that scope`;
      const challenge = `Bearer error="insufficient_scope", scope="${missing}"`;
      throw new Refusal(403, "insufficient_scope", why, { "www-authenticate": challenge });
    }
    if (!satisfies(caller.token, require)) {
      report.refuses(isRequestBound(caller.token) ? reasons.NOT_SINGLE_USE : reasons.NOT_FOR_ONE_REQUEST);
      throw invalidToken(`this request needs a ${require?.replace("_", "-")} token`);
    }
    if (!checkTools || !hasLimits(caller.claims.tool_calls)) return;
    if (earlier.checksTools && !checksTools) {
      report.refuses(reasons.TOOL_LIMITS_NOT_CHECKED);
      throw new Refusal(
        403,
        "tool_call_not_allowed",
        "the token has tool limits, which this route does not check",
      );
    }
    this.#checkTools(caller, (await this.#messages(exchange, caller)) ?? []);
  }

  /** Counts the further calls of a batch. `/verify` has counted the first. */
  async #throttle(token: string, count: number): Promise<void> {
    const { status, headers } = await this.#verifier.throttle({
      resource: this.#policy.resource,
      token,
      count,
    });
    if (status === 204) return;
    if (status !== 429) throw new Unavailable(`/throttle returned ${status}`);
    const why = "the agent is throttled: try again later, with fewer calls in one request";
    throw new Refusal(429, "throttled", why, { "retry-after": headers["retry-after"] ?? "1" });
  }

  #refusalOf({ status, headers, said }: Answer): Refusal {
    const { log } = this.#policy;
    const code = String(said.error ?? "invalid_token");
    const why = String(said.error_description ?? `/verify returned ${status}`);
    if (status === 429) return new Refusal(429, code, why, { "retry-after": headers["retry-after"] ?? "1" });
    if ([400, 401, 403].includes(status)) {
      const challenge = headers["www-authenticate"] ?? (status === 401 ? "Bearer" : "");
      return new Refusal(status, code, why, challenge ? { "www-authenticate": challenge } : {});
    }
    log(`a request was refused, since its token cannot be checked: ${why}`);
    return unavailable(headers["retry-after"]);
  }

  /** The request's MCP messages. An unreadable body is refused under tool limits, and else is `undefined`. */
  async #messages({ request, body, tool }: Exchange, caller: Caller): Promise<Message[] | undefined> {
    if (tool !== undefined) return tool ? [{ method: request.method ?? "", call: tool }] : [];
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
