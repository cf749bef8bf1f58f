// Extracts from a request what is needed to verify its token.

import type { Exchange, Incoming } from "./exchange.ts";
import { claimsOfProof } from "./proofs.ts";
import type { PublicUrl } from "./public-url.ts";
import { isRequestBound, sha256 } from "./request-binding.ts";
import { Misconfigured, malformed } from "./responses.ts";

const LONGEST_TOKEN = 16_384;
/** Scheme and host in a request target (RFC 9112 §3.2.2). Like `Host`, they are untrusted. */
const ABSOLUTE_FORM = /^https?:\/\/[^/?]+\/?/i;

/** Members of a request to `/verify`. */
export interface Evidence {
  method: string;
  token?: string;
  url?: string;
  dpop?: string;
  body_sha256?: string;
  certificate_sha256?: string;
}

export async function evidence(
  { request, body, certificate }: Exchange,
  url: PublicUrl,
  maxBodyBytes: number,
) {
  const found: Evidence = { method: request.method ?? "GET" };
  const authorization = one(request, "authorization") ?? "";
  const [, scheme = "", token] = /^([^ ]+) *(.*)$/.exec(authorization) ?? [];
  if (/^(bearer|dpop)$/i.test(scheme)) {
    if (!token || token.length > LONGEST_TOKEN) {
      throw malformed("the Authorization header has no token, or one that is too long");
    }
    found.token = token;
  }
  // With the Bearer scheme a proof is ignored, so a bound token is refused (RFC 9449 §7.2).
  if (/^dpop$/i.test(scheme)) {
    const proof = one(request, "dpop");
    if (proof === undefined) throw malformed("the DPoP scheme needs a proof in the DPoP header");
    found.dpop = proof;
    found.url = url.requested(originForm(pathOf(request)), claimsOfProof(proof).htu);
  }
  if (certificate) found.certificate_sha256 = certificate;
  if (found.token && isRequestBound(found.token)) {
    const query = /\?.+/s.exec(targetOf(request))?.[0] ?? "";
    // The token limits its own holder, so it has no say in whether a prefix was stripped.
    found.url = url.requested(originForm(pathOf(request))) + query;
    found.body_sha256 = await sha256(body.isConsumed ? keptBytes(request) : await body.whole(maxBodyBytes));
  }
  return found;
}

/** The full request path, even if Express has mounted the guard under a prefix. */
export function pathOf(request: Incoming): string {
  return targetOf(request).replace(/\?.*$/s, "");
}

function targetOf(request: Incoming & { originalUrl?: string }): string {
  return request.originalUrl ?? request.url ?? "/";
}

function originForm(target: string): string {
  const path = target.replace(ABSOLUTE_FORM, "/");
  // Without a leading slash, the path would change the host when appended to the origin.
  if (!path.startsWith("/")) throw malformed("the request target is not a path");
  return path;
}

/** The bytes of a consumed body, where `express.raw()` and serverless platforms keep them. */
function keptBytes({ rawBody, body }: Incoming & { rawBody?: unknown; body?: unknown }): Uint8Array {
  const bytes = [rawBody, body].find((it) => it instanceof Uint8Array);
  if (bytes) return bytes;
  throw new Misconfigured(
    "its token is bound to the bytes of its body, which an earlier middleware has consumed: " +
      "put protect() before express.json() and other body parsers, or pass `body` to a checker",
  );
}

function one(request: Incoming, name: string): string | undefined {
  const values = request.headersDistinct[name] ?? [];
  if (values.length > 1) throw malformed(`the ${name} header was sent twice`);
  if (/[^\t -~]/.test(values[0] ?? "")) throw malformed(`the ${name} header is not ASCII`);
  return values[0]?.trim();
}
