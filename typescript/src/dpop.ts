// DPoP proofs (RFC 9449), signed with one key for each process.

import { type CryptoKey, exportJWK, generateKeyPair, type JWK, SignJWT } from "jose";
import { sha256 } from "./request-binding.ts";

let key: { privateKey: CryptoKey; jwk: JWK } | undefined;

export async function proof(htm: string, url: string, { token, nonce }: { token?: string; nonce?: string }) {
  if (!key) {
    const { privateKey, publicKey } = await generateKeyPair("ES256");
    const jwk = await exportJWK(publicKey);
    // Keep the existing key if a concurrent request generated one first.
    key ??= { privateKey, jwk };
  }
  const claims = { htm, htu: url.replace(/\?.*/s, ""), jti: crypto.randomUUID(), ...(nonce && { nonce }) };
  return new SignJWT(token ? { ...claims, ath: await sha256(token) } : claims)
    .setProtectedHeader({ alg: "ES256", typ: "dpop+jwt", jwk: key.jwk })
    .setIssuedAt()
    .sign(key.privateKey);
}
