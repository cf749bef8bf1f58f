// The Cloudflare Worker that workerd.test.ts runs as the service under test.

import { env } from "cloudflare:workers";
import { Cluster, caller, protect } from "../src/fetch.ts";

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function handle(request) {
  if (!request.url.endsWith("/stream")) return new Response(`${caller(request).subject} ${typeof process}`);
  const pull = async (controller) => {
    await pause(20);
    controller.enqueue(new TextEncoder().encode("more\n"));
  };
  return new Response(new ReadableStream({ pull }));
}

export default {
  fetch: protect(handle, "https://ledger.example/v1", "read", { cluster: Cluster.fromEnv(env) }),
};
