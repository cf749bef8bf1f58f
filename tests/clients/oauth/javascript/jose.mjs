// jose: verifies a token with the JWKS.
import assert from 'node:assert';
import { createRemoteJWKSet, jwtVerify } from 'jose';
import { setting } from './settings.mjs';

const issuer = setting('ISSUER');
// A restarted node signs with a new key at once, but by default jose refetches the JWKS only after 30 seconds.
const keys = createRemoteJWKSet(new URL(`${issuer}/.well-known/jwks.json`), { cooldownDuration: 1000 });
const expected = { issuer, audience: setting('RESOURCE'), typ: 'at+jwt', clockTolerance: 2 };
const { payload } = await jwtVerify(setting('TOKEN'), keys, expected);
assert.equal(payload.sub, setting('AGENT'));
console.log(payload.sub, payload.scope);
