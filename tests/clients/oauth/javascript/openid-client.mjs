// openid-client: an agent finds the node's endpoints by its issuer URL, and gets tokens with and without DPoP, and revokes one.
import assert from 'node:assert';
import * as client from 'openid-client';
import { key, setting } from './settings.mjs';

const authentication = client.PrivateKeyJwt(await key('ec'));
const issuer = new URL(setting('ISSUER'));
const node = await client.discovery(issuer, setting('AGENT'), undefined, authentication);
const parameters = { resource: setting('RESOURCE') };
const bearer = await client.clientCredentialsGrant(node, parameters);
assert.equal(bearer.token_type, 'bearer');
const DPoP = client.getDPoPHandle(node, await client.randomDPoPKeyPair());
const bound = await client.clientCredentialsGrant(node, parameters, { DPoP });
assert.equal(bound.token_type, 'dpop');
await client.tokenRevocation(node, bound.access_token);
console.log(bearer.token_type, bound.token_type, bound.scope);
