import * as reasons from "./reasons.ts";

/** The base class of Chancery errors. */
export class ChanceryError extends Error {
  /** The OAuth error code, if there is one. */
  readonly code: string;
  /** Chancery's reason code, such as `AGENT_SUSPENDED`, if there is one. */
  readonly reason: string;

  constructor(message: string, code = "", reason = "") {
    super(message);
    this.name = new.target.name;
    this.code = code;
    this.reason = reason;
  }
}

/** The token was refused, for example because no grant covers the URL or a scope. */
export class TokenRefused extends ChanceryError {}

/** The workload agent or the cluster is unreachable. A later retry may succeed. */
export class Unavailable extends ChanceryError {}

/** The agent has reached its limit of tokens. */
export class Throttled extends Unavailable {
  /** The number of seconds to wait before the next attempt. */
  readonly retryAfter: number;

  constructor(message: string, code = "", reason = "", retryAfter = 1) {
    super(message, code, reason);
    this.retryAfter = retryAfter;
  }
}

/**
 * The work must stop: this agent, or someone on whose behalf it works, is suspended, or a token is no
 * longer valid.
 */
export class Stopped extends TokenRefused {
  /** The status that Express responds with. Not 401: a client would repeat work that is partly done. */
  readonly status: number = 403;
}

/** The caller's token does not allow this tool call. */
export class NotAllowed extends ChanceryError {
  /** The status that Express responds with. */
  readonly status: number = 403;
  /** The headers that Express responds with. They name the limit also where Express hides messages. */
  readonly headers: Readonly<Record<string, string>>;

  constructor(message: string, code = "tool_call_not_allowed", reason = reasons.TOOL_CALL_NOT_ALLOWED) {
    super(message, code, reason);
    // RFC 6750 §3 allows only these characters.
    const description = message.replace(/[^ !#-[\]-~]/g, "?").slice(0, 1000);
    this.headers = { "www-authenticate": `Bearer error="${code}", error_description="${description}"` };
  }
}
