package chancery;

import java.util.concurrent.TimeUnit;

/**
 * Remembers each DPoP proof for as long as it could be accepted. A node knows only the proofs that it has
 * checked itself, and a replay may go to another node.
 */
final class AcceptedProofs {
    /** A proof's time of issue may be a minute off, in either direction. */
    static final long GENERATION_NANOS = TimeUnit.SECONDS.toNanos(122);

    enum Outcome { NEW, REPLAYED, FULL }

    /** The number of proofs in each of the two generations. */
    private final int capacity;
    private IdSet young = new IdSet(), old = new IdSet();
    private long since;

    AcceptedProofs(int capacity, long now) {
        this.capacity = capacity;
        this.since = now;
    }

    /** Returns what {@link #add} would, at this {@link System#nanoTime}. */
    synchronized Outcome check(long id, long now) {
        if (now - since > GENERATION_NANOS) {
            old = young;
            young = new IdSet();
            since = now;
        }
        return young.contains(id) || old.contains(id) ? Outcome.REPLAYED : young.size < capacity ? Outcome.NEW : Outcome.FULL;
    }

    synchronized Outcome add(long id, long now) {
        Outcome outcome = check(id, now);
        if (outcome == Outcome.NEW) {
            young.add(id);
        }
        return outcome;
    }

    /** A hash table with linear probing, which needs a quarter of a {@code HashSet}'s memory. 0 marks a free slot. */
    private static final class IdSet {
        private long[] slots = new long[16];
        private int size;

        boolean contains(long id) {
            return id == 0 || slots[slotOf(id)] == id;
        }

        void add(long id) {
            if (2 * ++size > slots.length) {
                long[] previous = slots;
                slots = new long[2 * previous.length];
                for (long it : previous) {
                    slots[slotOf(it)] = it;
                }
            }
            slots[slotOf(id)] = id;
        }

        private int slotOf(long id) {
            int slot = (int) id & (slots.length - 1);
            while (slots[slot] != 0 && slots[slot] != id) {
                slot = (slot + 1) & (slots.length - 1);
            }
            return slot;
        }
    }
}
