// Sends a service's questions to the nodes. A node answers with HTTP status 200. The JSON body contains the
// status and body that a workload agent would have returned.

import type { DirectTokens } from "./direct-tokens.ts";
import { ChanceryError, Unavailable } from "./errors.ts";
import { failure, UNAVAILABLE_MS } from "./minting.ts";
import type { Nodes } from "./nodes.ts";
import * as reasons from "./reasons.ts";
import { invalidToken, Misconfigured } from "./responses.ts";
import type { Answer } from "./transport.ts";
import type { Lease, ReuseTerms } from "./verdicts.ts";
import { now } from "./waiting.ts";

const CHECK_TOKEN = { resource: "urn:chancery:checks", scopes: "", dpop: false };

export type Checked = Answer & { revision?: number; lease?: Lease; reuse?: ReuseTerms };

export class NodeChecks {
  readonly #nodes: Nodes;
  /** The source of the service's own token. It needs none if it authenticates with mutual TLS. */
  readonly #tokens: DirectTokens | undefined;
  /** The headers with which the service last authenticated. */
  headers: Record<string, string> = { "content-type": "application/json" };

  constructor(nodes: Nodes, tokens: DirectTokens | undefined) {
    this.#nodes = nodes;
    this.#tokens = tokens;
  }

  /**
   * Posts `question` to a node, and returns the status and body that are nested in the node's JSON response.
   *
   * Throws if the node refuses this service's own credential. If that refusal were returned instead, the
   * service's caller would think that its own token was refused.
   */
  async ask(
    path: string,
    question: object,
    more = {},
    deadline = now() + UNAVAILABLE_MS,
    refused?: string,
  ): Promise<Checked> {
    const token = this.#tokens && (await checkToken(this.#tokens, refused, deadline));
    if (token) this.headers = { ...this.headers, authorization: `Bearer ${token}` };
    const message = { headers: { ...this.headers, ...more }, body: JSON.stringify(question) };
    const { status, said } = await this.#nodes.ask(path, () => message, deadline);
    if (status === 200 && typeof said.status === "number") return { ...Object(said), said: said.body ?? {} };
    if (status === 401 && token && !refused) return this.ask(path, question, more, deadline, token);
    const why = `${path} returned ${status}: ${said.error_description ?? "no description"}`;
    if (status === 429) throw new Unavailable(why);
    throw new Misconfigured(why);
  }
}

async function checkToken(
  tokens: DirectTokens,
  refused: string | undefined,
  deadline: number,
): Promise<string> {
  try {
    const answer = await tokens.token({ ...CHECK_TOKEN, refused }, deadline);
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
