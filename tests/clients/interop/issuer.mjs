/**
 * An OpenID Connect issuer (oidc-provider) on loopback. It prints its URL and an access token that a
 * client got from it, as JSON, and serves until its standard input ends.
 *
 * People sign in to the client `chancery`, with any password. The login `ann+payments` is that of
 * ann@acme.example, who is in the group `payments`. As with Authelia, the address and the groups are
 * in the ID token only if the `claims` parameter requests them.
 *
 *     node issuer.mjs CERTIFICATE KEY AUDIENCE
 *
 * CERTIFICATE and KEY are PEM files for 127.0.0.1.
 */
import assert from 'node:assert';
import { readFileSync } from 'node:fs';
import https from 'node:https';
import Provider from 'oidc-provider';

const [certificate, key, audience] = process.argv.slice(2);
assert(certificate && key && audience, 'usage: issuer.mjs CERTIFICATE KEY AUDIENCE');
const tls = { cert: readFileSync(certificate), key: readFileSync(key) };
const client = { client_id: 'nightly', client_secret: 'known-to-the-test' };

/** @type {import('oidc-provider').Configuration} */
const configuration = {
  clients: [
    { ...client, grant_types: ['client_credentials'], redirect_uris: [], response_types: [] },
    {
      client_id: 'chancery',
      application_type: 'native',
      token_endpoint_auth_method: 'none',
      grant_types: ['authorization_code', 'urn:ietf:params:oauth:grant-type:device_code'],
      redirect_uris: ['http://127.0.0.1/'],
    },
  ],
  claims: { openid: ['sub'], email: ['email'], groups: ['groups'] },
  // oidc-provider drops the nonce in the device flow. This is the last hook before it stores the code.
  expiresWithSession: (_, code) => {
    if ('params' in code) Object.assign(code, { nonce: /** @type {any} */ (code.params).nonce });
    return true;
  },
  findAccount: (_, id) => {
    const [name, ...groups] = id.split('+');
    return { accountId: id, claims: () => ({ sub: id, email: `${name}@acme.example`, groups }) };
  },
  features: {
    claimsParameter: { enabled: true },
    clientCredentials: { enabled: true },
    deviceFlow: { enabled: true },
    devInteractions: { enabled: true },
    resourceIndicators: {
      enabled: true,
      defaultResource: (ctx) => (ctx.oidc.client?.clientId === client.client_id ? audience : []),
      getResourceServerInfo: () => ({ scope: '', audience, accessTokenFormat: 'jwt' }),
    },
  },
};

/**
 * The answer of the token endpoint to the client.
 *
 * @param {string} issuer
 * @returns {Promise<string>}
 */
function requestToken(issuer) {
  return new Promise((resolve, reject) => {
    const credentials = `${client.client_id}:${client.client_secret}`;
    const headers = { 'content-type': 'application/x-www-form-urlencoded' };
    const options = { method: 'POST', ca: tls.cert, auth: credentials, headers };
    const request = https.request(`${issuer}/token`, options, (response) => {
      let answer = '';
      response.on('data', (part) => { answer += part; });
      response.on('end', () => resolve(answer));
    });
    request.on('error', reject);
    request.end('grant_type=client_credentials');
  });
}

const server = https.createServer(tls);
server.listen(0, '127.0.0.1', async () => {
  const address = server.address();
  assert(address !== null && typeof address === 'object');
  const issuer = `https://127.0.0.1:${address.port}`;
  server.on('request', new Provider(issuer, configuration).callback());
  const answer = JSON.parse(await requestToken(issuer));
  console.log(JSON.stringify({ issuer, token: answer.access_token }));
});
process.stdin.resume().on('end', () => process.exit());
