import { caller, findCaller } from "./caller.ts";
import { Cluster } from "./cluster.ts";
import { DirectVerifier } from "./direct-verifier.ts";
import { FetchBody, FetchResponse, incomingOf } from "./fetch-exchange.ts";
import { Protection, type ProtectionOptions } from "./protection.ts";
import { sha256 } from "./request-binding.ts";
import { forRequest, refusalOfHandler, refuse } from "./responses.ts";
import { words } from "./service.ts";

export interface ProtectOptions extends ProtectionOptions {
  cluster: Cluster;
}

/** A handler of the Fetch API. On workerd, the further arguments are `env` and `ctx`. */
export type Handler<Rest extends unknown[]> = (
  request: Request,
  ...rest: Rest
) => Response | Promise<Response>;

/**
 * Returns a handler that passes only requests with a token for `url` and `scopes` to `handler`. Get the
 * caller with `caller(request)`. If `handler` throws `NotAllowed` or `Stopped`, the response is 403.
 */
export function protect<Rest extends unknown[]>(
  handler: Handler<Rest>,
  url: string | URL,
  scopes: string | readonly string[],
  options: ProtectOptions,
): (request: Request, ...rest: Rest) => Promise<Response> {
  const cluster = Cluster.required(options?.cluster);
  const protection = new Protection(
    String(url),
    words(scopes),
    options,
    sha256,
    (log) => new DirectVerifier(cluster, log),
  );
  return async (request, ...rest) => {
    const incoming = incomingOf(request);
    const response = new FetchResponse(request.method);
    const context = rest.map(Object).find((it) => typeof it.waitUntil === "function");
    const waitUntil = (done: Promise<void>) => context?.waitUntil(done);
    try {
      if (await protection.decide({ request: incoming, response, body: new FetchBody(request), waitUntil })) {
        const signal = incoming.auth && caller(Object.assign(request, { auth: incoming.auth })).signal;
        const answer = await handler(request, ...rest);
        // An MCP server opens its event stream before the tool has run, so the outcome is not known yet.
        const isStream = answer.headers.get("content-type")?.startsWith("text/event-stream");
        if (!isStream) await findCaller(incoming)?.report();
        return response.forward(answer, signal);
      }
    } catch (error) {
      // Closing the response stops the monitoring of the token. Close it first, because `refusalOfHandler`
      // rethrows unexpected errors, which would skip `response.own()` and leave the monitoring running.
      response.close(true);
      await findCaller(incoming)?.report();
      refuse(response, forRequest(incoming, refusalOfHandler(error)));
    }
    return response.own();
  };
}
