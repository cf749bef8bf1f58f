// The verdicts that a process may reuse, and the lease that covers them. It has no revocation rule: nodes
// name what has changed by opaque tags. It does no I/O, and the time is an argument.

const MAX_VERDICTS = 20_000;
/** Limits the cache where tokens are long. */
const MAX_CHARACTERS = 22 << 20;
/** Beyond this many changed tags, the verdicts are dropped, and the tags with them. */
const MAX_CHANGED = 20_000;

/** The `lease` of a node's answer. */
export interface Lease {
  ms: number;
  position: string;
  revision: number;
  changed: string[];
  forget: boolean;
}

/** The `reuse` of a node's answer. */
export interface ReuseTerms {
  ms: number;
  tags: string[];
  time: number;
}

/** The state in which a request was sent. */
export interface Ticket {
  position: string;
  generation: number;
  sentAt: number;
}

export interface Verdict {
  /** As JSON, so that no handler can change the claims of later calls. */
  claims: string;
  /** Separated by spaces. */
  tags: string;
  /** The token is known to be valid through this revision. */
  revision: number;
  expiresAt: number;
  /** Add it to this process's clock to get the node's, in milliseconds. */
  clockOffset: number;
  /** The protected header of the DPoP proof that the node accepted. */
  proofHeader: string | undefined;
}

/** Running work. It needs no polls while it is attached, and the lease lasts. */
export interface Watcher {
  tags: string;
  /** The token is known to be valid through this revision. */
  revision: number | undefined;
  /** The generation in which it was attached, until one of its tags changes. */
  generation: number | undefined;
  onDoubt: (() => void) | undefined;
}

export class Verdicts {
  readonly #verdicts = new Map<string, Verdict>();
  #characters = 0;
  /** For each tag, a revision by which it had last changed. */
  readonly #changed = new Map<string, number>();
  #lastChange = 0;
  readonly watchers = new Set<Watcher>();
  #position = "none";
  #revision = 0;
  /** Counts how often everything was forgotten. An answer to an earlier generation is ignored. */
  #generation = 0;
  #leaseEnd = 0;

  ticket(time: number): Ticket {
    return { position: this.#position, generation: this.#generation, sentAt: time };
  }

  isLeased(time: number): boolean {
    return time < this.#leaseEnd;
  }

  /** Applies a lease. Returns false if its answer was overtaken, so that its verdict may be outdated. */
  apply(ticket: Ticket, lease: Lease): boolean {
    if (ticket.generation !== this.#generation) return false;
    const mustForget = lease.forget || this.#changed.size > MAX_CHANGED;
    const changed = new Set(lease.changed);
    for (const watcher of mustForget || changed.size > 0 ? this.watchers : []) {
      if (!this.isAttached(watcher)) continue;
      if (!mustForget && !watcher.tags.split(" ").some((tag) => changed.has(tag))) continue;
      this.#detach(watcher);
    }
    if (mustForget) this.#forget();
    for (const tag of changed) this.#changed.set(tag, Math.max(lease.revision, this.#changed.get(tag) ?? 0));
    if (changed.size > 0) this.#lastChange = Math.max(lease.revision, this.#lastChange);
    this.#leaseEnd = Math.max(ticket.sentAt + lease.ms, this.#leaseEnd);
    if (lease.revision < this.#revision) return false;
    this.#position = lease.position;
    this.#revision = lease.revision;
    return true;
  }

  /** Call it only directly after `apply` has returned true for the verdict's answer. */
  store(key: string, verdict: Verdict): void {
    this.#drop(key);
    this.#verdicts.set(key, verdict);
    this.#characters += key.length + verdict.claims.length;
    while (this.#verdicts.size > MAX_VERDICTS || this.#characters > MAX_CHARACTERS) {
      this.#drop(this.#verdicts.keys().next().value ?? "");
    }
  }

  /** Returns a verdict that has neither changed nor expired. It may be used only while `isLeased`. */
  find(key: string, time: number): Verdict | undefined {
    const verdict = this.#verdicts.get(key);
    if (!verdict) return undefined;
    if (time >= verdict.expiresAt || this.#hasChanged(verdict.tags, verdict.revision)) {
      this.#drop(key);
      return undefined;
    }
    verdict.revision = this.#revision;
    return verdict;
  }

  /** Call it only while the watcher's token is known to be valid at the current position. */
  attach(watcher: Watcher): void {
    watcher.revision = this.#revision;
    watcher.generation = this.#generation;
  }

  isAttached(watcher: Watcher): boolean {
    return watcher.generation === this.#generation;
  }

  /** Starts to tell the watcher of changes, including those since it was attached. */
  watch(watcher: Watcher): void {
    this.watchers.add(watcher);
    if (this.#hasChanged(watcher.tags, watcher.revision ?? 0)) watcher.generation = undefined;
  }

  /** Notes that an attached watcher's token is valid through the current revision. */
  advance(watcher: Watcher): void {
    if (this.isAttached(watcher)) watcher.revision = this.#revision;
  }

  #detach(watcher: Watcher): void {
    this.advance(watcher);
    watcher.generation = undefined;
    queueMicrotask(() => watcher.onDoubt?.());
  }

  #hasChanged(tags: string, since: number): boolean {
    return since < this.#lastChange && tags.split(" ").some((tag) => (this.#changed.get(tag) ?? 0) > since);
  }

  #drop(key: string): void {
    const verdict = this.#verdicts.get(key);
    if (verdict) this.#characters -= key.length + verdict.claims.length;
    this.#verdicts.delete(key);
  }

  #forget(): void {
    this.#verdicts.clear();
    this.#changed.clear();
    this.#characters = this.#lastChange = this.#revision = this.#leaseEnd = 0;
    this.#generation += 1;
  }
}
