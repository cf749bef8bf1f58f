package chancery;

/** How many checks have reused a verdict, and how many have not. */
public record ReuseStats(long hits, long misses) {
    /** The share of hits, from 0 to 1. It is 0 before the first check. */
    public double hitRate() {
        return (double) hits / Math.max(hits + misses, 1);
    }
}
