// Makes one call with the MCP SDK, and prints its result or its refusal: approval.mjs NUMBER
import assert from 'node:assert';
import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';

const limit = Number(process.argv[2]);
const client = new Client({ name: 'agent', version: '1' });
await client.connect(new StreamableHTTPClientTransport(new URL('https://mcp.test/mcp')));
assert((await client.listTools()).tools.some((tool) => tool.name === 'search'));
const call = client.callTool({ name: 'search', arguments: { limit } }, { onprogress: () => {} });
await call.then(
  (result) => {
    assert.deepEqual(result.structuredContent, { result: `${limit} pages` });
    console.log('done');
  },
  (error) => console.log(String(error)),
);
await client.close();
