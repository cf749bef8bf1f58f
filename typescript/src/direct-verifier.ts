// Verifies tokens and records calls directly at the nodes, without a workload agent. A node returns its
// verdict with HTTP status 200. The JSON body contains the status and body that a workload agent would have
// returned.

import type { Cluster } from "./cluster.ts";
import { ChanceryError, Unavailable } from "./errors.ts";
import type { Exchange } from "./exchange.ts";
import { mayBeMcp } from "./mcp.ts";
import { failure, UNAVAILABLE_MS } from "./minting.ts";
import { pollingCaller } from "./polling.ts";
import * as reasons from "./reasons.ts";
import { claimsOf } from "./request-binding.ts";
import { type Call, entryOf, type Recorder } from "./request-report.ts";
import { invalidToken, Misconfigured } from "./responses.ts";
import { type Answer, checksHeader, type Verifier, type VerifyRequest } from "./transport.ts";
import { now } from "./waiting.ts";

const CHECK_TOKEN = { resource: "urn:chancery:checks", scopes: "", dpop: false };

export type Checked = Answer & { revision: unknown };

export class DirectVerifier implements Verifier {
  readonly #cluster: Cluster;
  readonly #log: (message: string) => void;

  constructor(cluster: Cluster, log: (message: string) => void) {
    this.#cluster = cluster;
    this.#log = log;
  }

  issuer(): Promise<string> {
    return this.#cluster.nodes.issuer();
  }

  async verify(question: VerifyRequest, exchange: Exchange, checksTools: boolean) {
    const { resource, token = "" } = question;
    // For an MCP request, or a token with tool limits, the tools called and the outcome are not known yet. So
    // ask the node not to record the call. This service reports it later.
    const isDeferred = mayBeMcp(exchange.request) || "authorization_details" in claimsOf(token);
    const headers = { ...(isDeferred && { "chancery-report": "deferred" }), ...checksHeader(checksTools) };
    const answer = await this.#ask("/v1/verify", question, headers);
    if (answer.status !== 200) return answer;
    const poll = (revision: unknown, deadline: number) =>
      this.#ask("/v1/ended", { resource, token, revision }, {}, deadline);
    const caller = pollingCaller(answer, exchange, poll, this.#log);
    return { caller, recorder: this.recorder(), isRecorded: !isDeferred };
  }

  throttle(question: object): Promise<Answer> {
    return this.#ask("/v1/throttle", question);
  }

  /** Returns a recorder for one request. No batch waits, because the runtime may freeze the process. */
  recorder(): Recorder {
    const queued: Call[] = [];
    const flush = async () => {
      const calls = queued.splice(0);
      if (!calls[0]) return;
      const tokens = [{ resource: calls[0].resource, token: calls[0].token, calls: calls.map(entryOf) }];
      const { status, said } = await this.#ask("/v1/calls", { tokens });
      if (status !== 204) throw new Unavailable(`the call cannot be recorded: ${said.error_description}`);
    };
    return { add: (call) => void queued.push(call), isQueued: (call) => queued.includes(call), flush };
  }

  /**
   * Posts `question` to a node, and returns the status and body that are nested in the node's JSON response.
   *
   * Throws if the node refuses this service's own credential. If that refusal were returned instead, the
   * service's caller would think that its own token was refused.
   */
  async #ask(
    path: string,
    question: object,
    more = {},
    deadline = now() + UNAVAILABLE_MS,
    refused?: string,
  ): Promise<Checked> {
    const token = this.#cluster.usesMutualTls ? undefined : await this.#checkToken(refused, deadline);
    const authorization = token && { authorization: `Bearer ${token}` };
    const headers = { "content-type": "application/json", ...more, ...authorization };
    const message = { headers, body: JSON.stringify(question) };
    const { status, said } = await this.#cluster.nodes.ask(path, () => message, deadline);
    if (status === 200 && typeof said.status === "number") return { ...Object(said), said: said.body ?? {} };
    if (status === 401 && token && !refused) return this.#ask(path, question, more, deadline, token);
    const why = `${path} returned ${status}: ${said.error_description ?? "no description"}`;
    if (status === 429) throw new Unavailable(why);
    throw new Misconfigured(why);
  }

  async #checkToken(refused: string | undefined, deadline: number): Promise<string> {
    try {
      const answer = await this.#cluster.tokens.token({ ...CHECK_TOKEN, refused }, deadline);
      if (answer.status === 200) return String(answer.said.access_token);
      throw failure(CHECK_TOKEN.resource, answer);
    } catch (error) {
      if (error instanceof Unavailable || !(error instanceof ChanceryError)) throw error;
      // While the whole cluster is suspended (`suspend everything`), the service cannot get a token for its
      // own verification requests. No caller's token is valid then either, so refuse the caller instead of
      // reporting a misconfiguration.
      if (error.reason === reasons.EVERYTHING_SUSPENDED) throw invalidToken("the token is not accepted");
      throw new Misconfigured(error.message);
    }
  }
}
