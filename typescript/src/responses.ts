// The responses that `protect` sends itself.

import type { OutgoingHttpHeaders, ServerResponse } from "node:http";

/** Ends the handling of a request with an error response in OAuth's format. */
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

export function unavailable(retryAfter = "1"): Refusal {
  const why = "tokens cannot be checked at the moment; try again";
  return new Refusal(503, "temporarily_unavailable", why, { "retry-after": retryAfter });
}

export function send(response: ServerResponse, status: number, headers: OutgoingHttpHeaders, body: object) {
  response.writeHead(status, { "content-type": "application/json", ...headers });
  response.end(JSON.stringify(body));
}
