// The client for the workload agent's Unix socket. Each request uses its own connection, so a
// restart of the workload agent needs no special handling. Tokens are usually verified in `lease.ts`.

import { existsSync } from "node:fs";
import { type IncomingMessage, request } from "node:http";
import { dirname } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { Unavailable } from "./errors.ts";
import { type Answer, parseObject } from "./transport.ts";

const DEFAULT_SOCKET = "/run/chancery/workload.sock";
export const ANSWER_MS = 30_000;
const MAX_ANSWER = 1 << 20;

export interface Question {
  method: "GET" | "POST";
  path: string;
  headers?: Record<string, string>;
  body?: URLSearchParams | Record<string, unknown>;
}

/** A streamed response, which is read line by line until `close`. */
export interface Conversation {
  answer: Answer;
  next(): Promise<Record<string, unknown> | undefined>;
  /** Lets the process end although the connection is open. */
  unref(): void;
  close(): void;
}

export class Endpoint {
  readonly path: string;

  constructor(path?: string) {
    this.path = path || process.env.CHANCERY_SOCKET || DEFAULT_SOCKET;
  }

  /** Sends a request and returns its response. */
  async ask(question: Question, retryForMs: number): Promise<Answer> {
    const conversation = await this.converse(question, retryForMs);
    conversation.close();
    return conversation.answer;
  }

  /** Sends a request and streams the response. Retries while the workload agent restarts. */
  async converse(question: Question, retryForMs: number): Promise<Conversation> {
    const end = Date.now() + retryForMs;
    for (let delay = 20; ; delay = Math.min(delay * 2, 500)) {
      try {
        return await this.#begin(question);
      } catch (error) {
        const code = error instanceof Error && "code" in error ? String(error.code) : "";
        const mayComeBack = existsSync(dirname(this.path)) && Date.now() < end;
        if (!mayComeBack || code === "EACCES" || code === "ETIMEDOUT") {
          throw new Unavailable(this.#explain(error, code));
        }
        await pause(delay);
      }
    }
  }

  async #begin(question: Question): Promise<Conversation> {
    const response = await this.#send(question);
    const lines = readLines(response);
    const close = () => void response.destroy();
    try {
      const first = await lines.next();
      const answer = {
        status: response.statusCode ?? 0,
        headers: response.headers,
        said: first.value ?? {},
      };
      response.socket.setTimeout(0);
      const unref = () => void response.socket.unref();
      return { answer, next: async () => (await lines.next()).value, unref, close };
    } catch (error) {
      close();
      throw error;
    }
  }

  #send({ method, path, body, headers: given }: Question): Promise<IncomingMessage> {
    const text = body instanceof URLSearchParams ? body.toString() : JSON.stringify(body ?? "");
    const type = body instanceof URLSearchParams ? "x-www-form-urlencoded" : "json";
    const headers = { ...given, ...(body && { "content-type": `application/${type}` }) };
    return new Promise((resolve, reject) => {
      const sent = request({ socketPath: this.path, agent: false, method, path, headers });
      sent.setTimeout(ANSWER_MS, () =>
        sent.destroy(Object.assign(new Error("no answer in time"), { code: "ETIMEDOUT" })),
      );
      sent.on("response", resolve).on("error", reject);
      sent.end(body ? text : undefined);
    });
  }

  #explain(error: unknown, code: string): string {
    switch (code) {
      case "EACCES":
        return (
          `this process's user may not use ${this.path}: allow the user when you start the workload ` +
          "agent, with `chancery workload --user NAME`"
        );
      case "ENOENT":
      case "ECONNREFUSED":
        return (
          `no workload agent is listening at ${this.path}: start this program with ` +
          "`chancery agent run NAME -- COMMAND`, or run `chancery workload` on this machine; " +
          "if its socket is elsewhere, set CHANCERY_SOCKET; " +
          "without a workload agent, pass the option cluster: Cluster.fromEnv()"
        );
      default:
        return `the workload agent at ${this.path} failed: ${error instanceof Error ? error.message : error}`;
    }
  }
}

/** Parses a response body as newline-delimited JSON, or as a single JSON object. */
async function* readLines(response: IncomingMessage): AsyncGenerator<Record<string, unknown>, undefined> {
  let text = "";
  const isLines = response.headers["content-type"]?.startsWith("application/x-ndjson");
  const decoder = new TextDecoder("utf-8", { fatal: true });
  for await (const chunk of response) {
    text += decoder.decode(chunk, { stream: true });
    if (text.length > MAX_ANSWER) throw new Error("its response is larger than 1 MiB");
    if (!isLines) continue;
    const lines = text.split("\n");
    text = lines.pop() ?? "";
    for (const line of lines) yield parseObject(line);
  }
  text += decoder.decode();
  if (text) yield parseObject(text);
  return undefined;
}
