// Reuses the nodes' verdicts under a lease, which it renews while there are hits or running work.

import { setTimeout as pause } from "node:timers/promises";
import type { HitReporter } from "./hit-reporter.ts";
import { acceptsProof, headerOf } from "./later-proofs.ts";
import type { Checked, NodeChecks } from "./node-checks.ts";
import type { VerifyRequest } from "./transport.ts";
import { type Ticket, Verdicts, type Watcher } from "./verdicts.ts";
import { now } from "./waiting.ts";

/** How long the lease is still renewed after it was last needed. */
const BUSY_MS = 1000;
const RENEWAL_MS = 2000;
/** The pause after a failed renewal. Nodes block a client that they refuse often. */
const RETRY_MS = 1000;

export interface ReuseStats {
  hits: number;
  misses: number;
  /** From 0 to 1. */
  hitRate: number;
}

export class Reuse {
  readonly reporter: HitReporter;
  readonly #checks: NodeChecks;
  readonly #verdicts = new Verdicts();
  #neededAt = 0;
  #isRenewing = false;
  #hits = 0;
  #misses = 0;

  constructor(checks: NodeChecks, reporter: HitReporter) {
    this.#checks = checks;
    this.reporter = reporter;
  }

  stats(): ReuseStats {
    const [hits, misses] = [this.#hits, this.#misses];
    return { hits, misses, hitRate: hits / Math.max(hits + misses, 1) };
  }

  /** Returns the claims if the call can be accepted without a node. Then `watcher` is attached. */
  known(question: VerifyRequest, checksTools: boolean, watcher: Watcher): Checked["said"] | undefined {
    const time = now();
    const verdict = this.#verdicts.find(keyOf(question, checksTools), time);
    if (!verdict || !this.#verdicts.isLeased(time)) return undefined;
    this.#keepLease(time);
    if (!this.reporter.allowsHit(time)) return undefined;
    if (
      question.dpop !== undefined &&
      !acceptsProof(question, verdict.proofHeader, time + verdict.clockOffset)
    ) {
      return undefined;
    }
    this.#hits += 1;
    watcher.tags = verdict.tags;
    this.#verdicts.attach(watcher);
    return JSON.parse(verdict.claims);
  }

  /** Asks a node, and keeps its verdict if it may be reused. */
  async verify(
    question: VerifyRequest,
    checksTools: boolean,
    headers: object,
    watcher: Watcher,
    deadline: number,
  ) {
    this.#misses += 1;
    const ticket = this.#verdicts.ticket(now());
    const answer = await this.#ask("/v1/verify", question, ticket, headers, deadline);
    const { lease, reuse } = answer;
    if (!lease || !reuse) return answer;
    const tags = reuse.tags.join(" ");
    watcher.tags = tags;
    if (!this.#verdicts.apply(ticket, lease)) return answer;
    this.#verdicts.attach(watcher);
    if (reuse.ms === 0) return answer;
    this.#verdicts.store(keyOf(question, checksTools), {
      claims: JSON.stringify(answer.said),
      tags,
      revision: lease.revision,
      expiresAt: ticket.sentAt + reuse.ms,
      clockOffset: reuse.time * 1000 - now(),
      proofHeader: question.dpop && headerOf(question.dpop),
    });
    return answer;
  }

  /** Asks whether running work must end. If it may continue, its watcher is attached again. */
  async poll(question: object, watcher: Watcher, deadline: number): Promise<Checked> {
    const ticket = this.#verdicts.ticket(now());
    const answer = await this.#ask("/v1/ended", question, ticket, {}, deadline);
    const isCurrent = answer.lease && this.#verdicts.apply(ticket, answer.lease);
    if (isCurrent && watcher.tags && answer.said.ended === null) this.#verdicts.attach(watcher);
    return answer;
  }

  watch(watcher: Watcher): void {
    this.#verdicts.watch(watcher);
  }

  unwatch(watcher: Watcher): void {
    this.#verdicts.watchers.delete(watcher);
  }

  /** Whether the lease shows that the watcher's token is still valid. It also keeps the lease renewed. */
  covers(watcher: Watcher): boolean {
    const time = now();
    if (!this.#verdicts.isAttached(watcher)) return false;
    this.#verdicts.advance(watcher);
    this.#keepLease(time);
    return this.#verdicts.isLeased(time);
  }

  #ask(path: string, question: object, ticket: Ticket, headers: object, deadline: number) {
    return this.#checks.ask(path, question, { ...headers, "chancery-lease": ticket.position }, deadline);
  }

  #keepLease(time: number): void {
    this.#neededAt = time;
    if (!this.#isRenewing) void this.#renew();
  }

  async #renew(): Promise<void> {
    this.#isRenewing = true;
    while (now() < this.#neededAt + BUSY_MS) {
      const ticket = this.#verdicts.ticket(now());
      const asked = this.#ask("/v1/lease", {}, ticket, {}, ticket.sentAt + RENEWAL_MS);
      // After a failure, calls go to the nodes, and report their own errors.
      const lease = (await asked.catch(() => undefined))?.lease;
      if (lease) this.#verdicts.apply(ticket, lease);
      // The process may exit during this pause.
      await pause(lease ? 0 : RETRY_MS, undefined, { ref: false });
    }
    this.#isRenewing = false;
  }
}

/** Everything that a verdict depends on. Only the token comes from the caller, so it is last. */
function keyOf(question: VerifyRequest, checksTools: boolean): string {
  const { resource, scope, require, certificate_sha256, dpop, token } = question;
  return [resource, scope, require, certificate_sha256, checksTools, dpop !== undefined, token].join("\n");
}
