// A Fastify service that checks tokens at the nodes, and reuses their verdicts.

import { Cluster, caller, protect } from "@chancery/client";
import Fastify from "fastify";

const app = Fastify();
const cluster = Cluster.fromEnv({ reuse: true });
const guard = protect("http://localhost:8080/v1", "ledger:read", { cluster });
app.addHook("onRequest", async (request, reply) => {
  if (!(await guard(request.raw, reply.raw))) reply.hijack();
});
app.get("/v1/balance", (request) => ({ owner: caller(request.raw).subject, balance: 42 }));
await app.listen({ port: 8080 });
