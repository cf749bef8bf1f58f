// The MCP SDK, version 2: an agent signs with its RSA or its EC key, gets a token and calls a tool.
import assert from 'node:assert';
import { Client, PrivateKeyJwtProvider, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';
import { pem, setting } from './settings.mjs';

for (const [name, algorithm] of Object.entries({ rsa: 'RS256', ec: 'ES256' })) {
  const authProvider = new PrivateKeyJwtProvider({
    clientId: setting('AGENT'),
    privateKey: pem(name),
    algorithm,
    expectedIssuer: setting('ISSUER'),
  });
  const client = new Client({ name: 'helper', version: '1' });
  await client.connect(new StreamableHTTPClientTransport(new URL(setting('RESOURCE')), { authProvider }));
  const answer = await client.callTool({ name: 'balance', arguments: {} });
  assert.deepEqual(answer.structuredContent, { result: 42 });
  console.log(`${algorithm}: the tool answered`);
  await client.close();
}
