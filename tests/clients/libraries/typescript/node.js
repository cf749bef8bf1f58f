// The suite's program for Node.js: `service AUDIENCE PORT` or `client PORT`. With FRAMEWORK=fastify, the service
// follows that recipe.

import workers from "node:cluster";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import * as chancery from "@chancery/client";
import Fastify from "fastify";
import { client, service } from "./routes.js";

const [role, audience] = process.argv.slice(2);
const port = Number(process.argv.at(-1));
const { CHANCERY_SOCKET, CHANCERY_PLATFORM: platform, CHANCERY_ROOT: root, PLATFORM_TOKEN } = process.env;
const { FRAMEWORK, REUSE, WORKERS } = process.env;
const withFunction = PLATFORM_TOKEN && new chancery.Cluster({ platform, root, platformToken: async () => PLATFORM_TOKEN });
const options = CHANCERY_SOCKET ? {} : { cluster: withFunction || chancery.Cluster.fromEnv({ reuse: !!REUSE }) };
const call = client(chancery, options);

function serve(request, response, body) {
  if (REUSE) {
    const { hits, misses } = options.cluster.reuseStats();
    response.setHeader("Reuse-Stats", `${process.pid} ${hits} ${misses}`);
  }
  return service(chancery.caller(request), new URL(request.url, "http://localhost"), body);
}

async function handle(request, response) {
  const answer =
    role === "service" ? serve(request, response, () => json(request)) : call(new URL(request.url, "http://localhost"));
  const [status, body] = await answer;
  response.statusCode = status;
  response.end(body);
}

if (WORKERS && workers.isPrimary) {
  for (let count = 0; count < Number(WORKERS); count++) workers.fork();
} else if (FRAMEWORK === "fastify") {
  const [app, guard] = [Fastify(), chancery.protect(audience, "read", options)];
  app.addHook("onRequest", async (request, reply) => {
    if (!(await guard(request.raw, reply.raw))) reply.hijack();
  });
  app.all("*", async (request, reply) => {
    const [status, body] = await serve(request.raw, reply.raw, () => request.body);
    return reply.code(status).send(body);
  });
  await app.listen({ port, host: "127.0.0.1" });
} else {
  const handler = role === "service" ? chancery.protect(audience, "read", options).wrap(handle) : handle;
  createServer(handler).listen(port, "127.0.0.1");
}
