// An MCP client that calls the bank in server.ts.

import { Auth } from "@chancery/client";
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";

const url = "http://localhost:8000/mcp";
const client = new Client({ name: "agent", version: "1.0.0" });
await client.connect(new StreamableHTTPClientTransport(new URL(url), { fetch: new Auth(url).fetch }));
const answer = await client.callTool({ name: "pay" });
console.log(answer.content);
await client.close();
if (answer.isError) process.exitCode = 1;
