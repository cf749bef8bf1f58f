// Verifies tokens and records calls directly at the nodes, without a workload agent.

import type { Cluster } from "./cluster.ts";
import { Unavailable } from "./errors.ts";
import type { Exchange } from "./exchange.ts";
import { mayBeMcp } from "./mcp.ts";
import { UNAVAILABLE_MS } from "./minting.ts";
import { pollingCaller } from "./polling.ts";
import { claimsOf } from "./request-binding.ts";
import { type Call, entryOf, type Recorder } from "./request-report.ts";
import { type Answer, checksHeader, type Verifier, type VerifyRequest } from "./transport.ts";
import type { Watcher } from "./verdicts.ts";
import { now } from "./waiting.ts";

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
    const { checks, reuse } = this.#cluster;
    const watcher: Watcher = { tags: "", revision: undefined, generation: undefined, onDoubt: undefined };
    const poll = (deadline: number) => {
      const asked = { resource, token, revision: watcher.revision };
      return reuse?.poll(asked, watcher, deadline) ?? checks.ask("/v1/ended", asked, {}, deadline);
    };
    const callerOf = (claims: Answer["said"]) =>
      pollingCaller(claims, exchange, { poll, watcher, reuse }, this.#log);
    const known = reuse?.known(question, checksTools, watcher);
    if (reuse && known) return { caller: callerOf(known), recorder: reuse.reporter, isReused: true };

    // A process that reports its hits also reports this call, which then counts once even if it is checked twice.
    const deadline = now() + UNAVAILABLE_MS;
    const reporter = reuse && (await reuse.reporter.takesMiss()) ? reuse.reporter : undefined;
    // For an MCP request, or a token with tool limits, the tools called and the outcome are not known yet. So
    // ask the node not to record the call. This service reports it later.
    const isDeferred =
      !!reporter ||
      mayBeMcp(exchange.request) ||
      !!exchange.tool ||
      "authorization_details" in claimsOf(token);
    const headers = { ...(isDeferred && { "chancery-report": "deferred" }), ...checksHeader(checksTools) };
    const answer = await (reuse?.verify(question, checksTools, headers, watcher, deadline) ??
      checks.ask("/v1/verify", question, headers));
    if (answer.status !== 200) return answer;
    watcher.revision ??= answer.revision;
    return { caller: callerOf(answer.said), recorder: reporter ?? this.recorder(), isRecorded: !isDeferred };
  }

  throttle(question: object): Promise<Answer> {
    return this.#cluster.checks.ask("/v1/throttle", question);
  }

  /** Returns a recorder for one request. No batch waits, because the runtime may freeze the process. */
  recorder(): Recorder {
    const queued: Call[] = [];
    const flush = async () => {
      const calls = queued.splice(0);
      if (!calls[0]) return;
      const tokens = [{ resource: calls[0].resource, token: calls[0].token, calls: calls.map(entryOf) }];
      const { status, said } = await this.#cluster.checks.ask("/v1/calls", { tokens });
      if (status !== 204) throw new Unavailable(`the call cannot be recorded: ${said.error_description}`);
    };
    return { add: (call) => void queued.push(call), isQueued: (call) => queued.includes(call), flush };
  }
}
