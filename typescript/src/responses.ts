// The responses that `protect` sends itself.

import { NotAllowed, Stopped } from "./errors.ts";
import type { Incoming, Outgoing } from "./exchange.ts";

export const DPOP_ALGORITHMS = ["ES256", "EdDSA", "Ed25519"];

/** Why a call is refused, with the HTTP response for it in OAuth's format. */
export class Refusal extends Error {
  readonly status: number;
  readonly code: string;
  readonly headers: Readonly<Record<string, string>>;

  constructor(status: number, code: string, description: string, headers: Record<string, string> = {}) {
    super(description);
    this.status = status;
    this.code = code;
    this.headers = headers;
  }

  /** The response's body, to be sent as JSON. */
  get body(): { error: string; error_description: string } {
    return { error: this.code, error_description: this.message };
  }
}

/** The service is set up wrongly. The message is for its operator, not for the caller. */
export class Misconfigured extends Error {}

export function malformed(why: string): Refusal {
  const challenge = `Bearer error="invalid_request", error_description="${why}"`;
  return new Refusal(400, "invalid_request", why, { "www-authenticate": challenge });
}

export function invalidToken(why: string): Refusal {
  return new Refusal(401, "invalid_token", why, { "www-authenticate": 'Bearer error="invalid_token"' });
}

export function replayed(): Refusal {
  const challenge = { "www-authenticate": 'Bearer error="invalid_dpop_proof"' };
  return new Refusal(401, "invalid_dpop_proof", "the DPoP proof was used before: make a new one", challenge);
}

export function unavailable(retryAfter = "1"): Refusal {
  const why = "tokens cannot be checked at the moment; try again";
  return new Refusal(503, "temporarily_unavailable", why, { "retry-after": retryAfter });
}

/**
 * The refusal for a request whose work has already begun. Its status is 403, because clients would repeat the
 * request after a 401, 429 or 503. The `WWW-Authenticate` challenge tells them to discard the token.
 */
export function stopped(why: string): Refusal {
  return new Refusal(403, "stopped", why, { "www-authenticate": 'Bearer error="invalid_token"' });
}

/** Converts a handler's `NotAllowed` or `Stopped` error to a refusal. Rethrows any other error. */
export function refusalOfHandler(thrown: unknown): Refusal | NotAllowed {
  // Node's APIs wrap the reason of a signal in an `AbortError`.
  const error = thrown instanceof Error && thrown.name === "AbortError" ? thrown.cause : thrown;
  if (error instanceof Stopped) return stopped(error.message);
  if (error instanceof NotAllowed) return error;
  throw thrown;
}

export function send(response: Outgoing, status: number, headers: Record<string, string>, body: object) {
  response.writeHead(status, { "content-type": "application/json", ...headers }).end(JSON.stringify(body));
}

/**
 * Completes a refusal's challenge with the scheme that the request used (RFC 9449 §7.1), and with the URL of
 * the protected resource metadata.
 */
export function forRequest(request: Incoming, refusal: Refusal | NotAllowed, metadata?: string): Refusal {
  const headers = { ...refusal.headers };
  let challenge = headers["www-authenticate"];
  if (challenge) {
    if (metadata) challenge += `${challenge.includes("=") ? "," : ""} resource_metadata="${metadata}"`;
    const usesDpop = /^dpop /i.test(request.headers.authorization ?? "");
    const scheme = usesDpop ? `DPoP algs="${DPOP_ALGORITHMS.join(" ")}", ` : "Bearer ";
    headers["www-authenticate"] = challenge.replace(/^Bearer /, scheme);
  }
  return new Refusal(refusal.status, refusal.code, refusal.message, headers);
}

export function refuse(response: Outgoing, { status, headers, body }: Refusal): void {
  send(response, status, headers, body);
}
