// The DPoP proofs that this process has accepted (RFC 9449 §11.1). Each node remembers only its own, so a load
// balancer would let a copy pass at another node.

import { claimsOf } from "./request-binding.ts";

/** A proof is valid from a minute before its `iat` until a minute after it. */
const KEEP_MS = 125_000;
const MAX_RECENT = 250_000;

/** Hashes to base64url. WebCrypto works in every runtime, but in Node.js each hash costs a hop to a thread. */
export type Sha256 = (text: string) => string | Promise<string>;

/** Two generations of fingerprints, of which the older is dropped as a whole. */
class Generations {
  recent = new Set<string>();
  #older = new Set<string>();
  #began = 0;

  has(proof: string): boolean {
    return this.recent.has(proof) || this.#older.has(proof);
  }

  /** Starts a new generation when that is due, or if `isForced`. */
  rotate(isForced = false): void {
    if (!isForced && performance.now() - this.#began < KEEP_MS) return;
    [this.#older, this.recent, this.#began] = [this.recent, new Set(), performance.now()];
  }
}

/** At a high rate these are forgotten early, and only the nodes remember them. */
const acceptedByNodes = new Generations();
/** No node has seen these, so they are never forgotten early. */
const acceptedLocally = new Generations();

let last = { proof: "", claims: {} as Readonly<Record<string, unknown>> };

/** A proof's unverified claims. One call needs them several times. */
export function claimsOfProof(proof: string): Readonly<Record<string, unknown>> {
  if (proof !== last.proof) last = { proof, claims: claimsOf(proof) };
  return last.claims;
}

/** Identifies a proof by its header, which has its key, and by its `jti`. */
export function fingerprint(proof: string, sha256: Sha256): string | Promise<string> {
  return sha256(`${proof.slice(0, proof.indexOf("."))} ${JSON.stringify(claimsOfProof(proof).jti)}`);
}

export function wasAccepted(proof: string): boolean {
  return acceptedByNodes.has(proof) || acceptedLocally.has(proof);
}

export function canAcceptLocally(): boolean {
  acceptedLocally.rotate();
  return acceptedLocally.recent.size < MAX_RECENT;
}

/** Remembers a proof, and returns whether it is new. */
export function accept(proof: string, isLocal = false): boolean {
  if (wasAccepted(proof)) return false;
  acceptedByNodes.rotate(acceptedByNodes.recent.size >= MAX_RECENT);
  (isLocal ? acceptedLocally : acceptedByNodes).recent.add(proof);
  return true;
}
