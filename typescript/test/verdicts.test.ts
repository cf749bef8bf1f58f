// Tests the cache of verdicts against a model of the nodes, whose answers are delayed, repeated and lost.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Lease, type Ticket, type Verdict, Verdicts, type Watcher } from "../src/verdicts.ts";

const LEASE_MS = 1000;
const TOKENS = 8;

function seeded(seed: number): (below: number) => number {
  let state = seed;
  return (below) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * below);
  };
}

function verdictOf(tags: string, revision: number, claims = "{}"): Verdict {
  return { claims, tags, revision, expiresAt: Infinity, clockOffset: 0, proofHeader: undefined };
}

test("no verdict is reused, and no work is covered, after its stop has been acknowledged", () => {
  let hits = 0;
  for (let seed = 1; seed <= 300; seed++) {
    const random = seeded(seed);
    const verdicts = new Verdicts();
    /** For each revision, the tag that it changed, or null if it changed something that has no tag. */
    const log: (string | null)[] = ["start"];
    const acknowledgedAt = new Map<string, number>();
    const tokens = Array.from({ length: TOKENS }, (_, index) => `token-${index}`);
    const inFlight: { ticket: Ticket; lease: Lease; token: string | undefined }[] = [];
    let lastLeaseEnd = 0;
    for (let time = 0; time < 20_000; time += random(60)) {
      const index = random(TOKENS);
      const token = tokens[index] ?? "";
      const action = random(40);
      if (action === 0) {
        log.push(random(5) === 0 ? null : token);
        acknowledgedAt.set(token, lastLeaseEnd);
        tokens[index] = `token-${time}-${index}`;
      } else if (action < 14) {
        const ticket = verdicts.ticket(time);
        const since = ticket.position === "none" ? [null] : log.slice(Number(ticket.position) + 1);
        const revision = log.length - 1;
        const changed = since.filter((tag) => tag !== null);
        const lease = {
          ms: LEASE_MS,
          position: `${revision}`,
          revision,
          changed,
          forget: since.includes(null),
        };
        inFlight.push({ ticket, lease, token: random(3) > 0 ? token : undefined });
        lastLeaseEnd = time + LEASE_MS;
      } else if (action < 30 && inFlight.length > 0) {
        const [answer] = inFlight.splice(random(inFlight.length), 1);
        if (!answer || random(10) === 0) continue;
        if (random(10) === 0) inFlight.push(answer);
        if (!verdicts.apply(answer.ticket, answer.lease) || !answer.token) continue;
        verdicts.store(answer.token, verdictOf(answer.token, answer.lease.revision));
        const watcher: Watcher = {
          tags: answer.token,
          revision: 0,
          generation: undefined,
          onDoubt: undefined,
        };
        verdicts.attach(watcher);
        verdicts.watch(watcher);
      }
      if (!verdicts.isLeased(time)) continue;
      if (verdicts.find(token, time)) hits += 1;
      const isStopped = (tag: string) => (acknowledgedAt.get(tag) ?? Infinity) <= time;
      for (const stopped of acknowledgedAt.keys().filter(isStopped)) {
        assert.equal(verdicts.find(stopped, time), undefined, `seed ${seed}: ${stopped} at ${time}`);
      }
      for (const watcher of verdicts.watchers) {
        assert(!(verdicts.isAttached(watcher) && isStopped(watcher.tags)), `seed ${seed}: work at ${time}`);
        if (random(20) === 0) verdicts.watchers.delete(watcher);
      }
    }
  }
  assert(hits > 50_000, `only ${hits} hits`);
});

test("the oldest verdicts make room, by their number and by their size", () => {
  for (const [claims, count, kept] of [
    ["{}", 20_001, 20_000],
    ["x".repeat(1 << 20), 30, 21],
  ] as const) {
    const verdicts = new Verdicts();
    const keys = Array.from({ length: count }, (_, index) => `${index}`);
    for (const key of keys) verdicts.store(key, verdictOf("", 0, claims));
    assert.deepEqual(
      keys.filter((key) => verdicts.find(key, 0)),
      keys.slice(-kept),
    );
  }
});
