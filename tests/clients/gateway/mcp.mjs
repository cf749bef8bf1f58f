// The MCP SDK: a tool call, two refusals, and another call in the same session.
import assert from 'node:assert';
import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';

const client = new Client({ name: 'agent', version: '1' });
await client.connect(new StreamableHTTPClientTransport(new URL('https://mcp.test/mcp')));
assert((await client.listTools()).tools.some((tool) => tool.name === 'search'));
for (const call of [{ name: 'search', arguments: { limit: 11 } }, { name: 'erase' }]) {
  await assert.rejects(client.callTool(call), (error) => {
    console.log(String(error));
    return true;
  });
}
const result = await client.callTool({ name: 'search', arguments: { limit: 3 } });
assert.deepEqual(result.structuredContent, { result: '3 pages' });
await client.close();
