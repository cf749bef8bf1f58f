import { anthropic } from "@ai-sdk/anthropic";
import { createMCPClient } from "@ai-sdk/mcp";
import { StdioMCPTransport } from "@ai-sdk/mcp/mcp-stdio";
import { openai } from "@ai-sdk/openai";
import { stepCountIs, streamText } from "ai";

const [name, prompt] = process.argv.slice(2);
const model = name.startsWith("claude") ? anthropic(name) : openai(name);
const env = /** @type {Record<string, string>} */ (process.env);
const issues = await createMCPClient({ transport: new StdioMCPTransport({ command: "issues-mcp", env }) });
const tools = /** @type {import("ai").ToolSet} */ (await issues.tools());
const result = streamText({ model, prompt, tools, stopWhen: stepCountIs(10) });
for await (const text of result.textStream) process.stdout.write(text);
await issues.close();
