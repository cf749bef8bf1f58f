// Checks a DPoP proof whose header a node has accepted before. It accepts only the plainest form of a proof,
// and leaves every other one to a node.

import { createPublicKey, hash, type KeyObject, verify } from "node:crypto";
import { canAcceptLocally, claimsOfProof } from "./proofs.ts";
import { parseObject, type VerifyRequest } from "./transport.ts";

const MAX_PROOF_BYTES = 4096;
const MAX_AGE_MS = 5000;
const MAX_KEYS = 10_000;
/** A member whose value is a plain number, or an ASCII string without escapes. */
const PLAIN_MEMBER = /"\w+": ?(?:"[ !#-[\]-~]*"|\d{1,12}(?:\.\d{1,9})?)(?:, ?|(?=}$))/g;

/** The imported keys, by protected header. */
const keys = new Map<string, KeyObject>();

/** Returns a copy of the proof's protected header, which does not keep the whole proof in memory. */
export function headerOf(proof: string): string {
  return Buffer.from(proof.slice(0, proof.indexOf("."))).toString();
}

/** `nodeTimeMs` is the time by the clock of the node that accepted `acceptedHeader`. */
export function acceptsProof(
  { dpop = "", token = "", method, url }: VerifyRequest,
  acceptedHeader: string | undefined,
  nodeTimeMs: number,
): boolean {
  const [header = "", payload = "", signature = "", ...rest] = dpop.split(".");
  if (header !== acceptedHeader || rest.length > 0 || dpop.length > MAX_PROOF_BYTES) return false;
  const claims = claimsOfProof(dpop);
  if (!isPlainObject(decode(payload).toString("latin1"), Object.keys(claims).length)) return false;
  const { htm, htu, ath, iat, jti } = claims;
  if (htm !== method || htu !== url || !URL.canParse(String(url))) return false;
  if (typeof iat !== "number" || Math.abs(iat * 1000 - nodeTimeMs) > MAX_AGE_MS) return false;
  if (typeof jti !== "string" || !jti || ath !== hash("sha256", token, "base64url")) return false;
  if (!canAcceptLocally()) return false;
  const key = keyIn(acceptedHeader);
  const digest = key.asymmetricKeyType === "ec" ? "sha256" : null;
  return verify(
    digest,
    Buffer.from(`${header}.${payload}`),
    { key, dsaEncoding: "ieee-p1363" },
    decode(signature),
  );
}

/** Returns no bytes unless `text` is canonical base64url. */
function decode(text: string): Buffer {
  const bytes = Buffer.from(text, "base64url");
  return bytes.toString("base64url") === text ? bytes : Buffer.alloc(0);
}

/** Whether an object has only plain members, and repeats none of its `names` distinct names. */
function isPlainObject(json: string, names: number): boolean {
  const members = json.match(PLAIN_MEMBER) ?? [];
  return members.length === names && `{${members.join("")}}` === json;
}

function keyIn(header: string): KeyObject {
  const known = keys.get(header);
  if (known) return known;
  if (keys.size >= MAX_KEYS) keys.clear();
  const { kty, crv, x, y } = Object(parseObject(decode(header)).jwk);
  const key = createPublicKey({ key: { kty, crv, x, ...(kty === "EC" && { y }) }, format: "jwk" });
  keys.set(header, key);
  return key;
}
