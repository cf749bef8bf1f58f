// An MCP server that makes payments. Callers need a token for its URL.

import { createServer } from "node:http";
import { setTimeout as pause } from "node:timers/promises";
import { caller, protect } from "@chancery/client";
import { toNodeHandler } from "@modelcontextprotocol/node";
import { createMcpHandler, McpServer } from "@modelcontextprotocol/server";

const bank = createMcpHandler(() => {
  const mcp = new McpServer({ name: "bank", version: "1.0.0" });
  mcp.registerTool("pay", { description: "Make ten payments, one a second" }, async (context) => {
    const { subject, signal } = caller(context);
    for (let number = 1; number <= 10; number++) {
      caller(context).check();
      console.log(`payment ${number} for ${subject}`);
      await pause(1000, undefined, { signal });
    }
    return { content: [{ type: "text", text: "Made 10 payments" }] };
  });
  return mcp;
});

const guard = protect("http://localhost:8000/mcp", "tools:call");
createServer(guard.wrap(toNodeHandler(bank))).listen(8000, "localhost");
