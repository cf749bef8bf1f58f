// Learns whether a request's token was revoked, from the lease or else by polling every second. It stops when the
// response has ended and the handler has released every hold that it took with `Caller.hold()`.

import { Caller, UNMONITORED } from "./caller.ts";
import type { Exchange } from "./exchange.ts";
import { mayBeMcp } from "./mcp.ts";
import type { Checked } from "./node-checks.ts";
import * as reasons from "./reasons.ts";
import type { Reuse } from "./reuse.ts";
import type { Watcher } from "./verdicts.ts";
import { now, pause } from "./waiting.ts";

const INTERVAL_MS = 1000;
/** How often work checks that the lease covers it. The first check starts the renewals in time. */
const LEASED_INTERVAL_MS = 400;
/**
 * How long one poll may take, including retries. If no node answers, the request's work is aborted
 * `INTERVAL_MS + ANSWER_MS` (five seconds) after the last answer.
 */
const ANSWER_MS = 4000;
const RETRY_MS = 250;

interface Source {
  poll: (deadline: number) => Promise<Checked>;
  watcher: Watcher;
  reuse: Reuse | undefined;
}

export function pollingCaller(
  claims: Checked["said"],
  exchange: Exchange,
  { poll, watcher, reuse }: Source,
  log: (message: string) => void,
): Caller {
  let isOver = false;
  let timer: ReturnType<typeof setTimeout> | undefined;
  const close = () => {
    isOver = true;
    clearTimeout(timer);
    reuse?.unwatch(watcher);
  };
  /**
   * Asks the nodes about the token. Returns null if it is still valid, and otherwise a reason code, which is
   * `STALE` if no node could tell in time.
   */
  const ask = async (): Promise<unknown> => {
    for (const deadline = now() + ANSWER_MS; !isOver && now() < deadline; await pause(RETRY_MS)) {
      const answer = await poll(deadline).catch(() => undefined);
      const ended = answer?.said.ended;
      if (ended === null) watcher.revision = answer?.revision;
      if (ended !== undefined && ended !== reasons.STALE) return ended;
    }
    return reasons.STALE;
  };
  const confirm = async () => {
    const reason = await ask();
    if (reason === null || isOver) return;
    close();
    log(caller.revoke(String(reason)));
  };
  const check = () => (reuse?.covers(watcher) ? schedule() : confirm().then(schedule));
  const schedule = () => {
    if (isOver) return;
    timer = setTimeout(check, watcher.generation === undefined ? INTERVAL_MS : LEASED_INTERVAL_MS);
    // Monitoring a token must not keep the process alive. `unref` is optional, because `setTimeout` returns a
    // number outside Node.js.
    timer.unref?.();
  };
  const { request, response, waitUntil } = exchange;
  const caller = new Caller(claims, new AbortController(), { confirm, ...(waitUntil && { waitUntil }) });
  const onClose = () => {
    // Polling ends here, once every `Caller.hold()` is released, so abort any work that may still be running.
    // That is possible if the client disconnected early, or if an MCP tool outlives its response.
    const mayContinue = !response.writableFinished || mayBeMcp(request);
    caller.afterHolds(() => {
      close();
      if (mayContinue) caller.stop(UNMONITORED);
      else caller.end();
    });
  };
  watcher.onDoubt = confirm;
  reuse?.watch(watcher);
  if (response.closed) onClose();
  else response.on("close", onClose);
  schedule();
  return caller;
}
