package chancery;

/**
 * Measures elapsed time as the greater of the monotonic clock and the wall clock, because only the wall clock
 * advances while a virtual machine is frozen.
 */
class Stopwatch {
    private final long nanos = System.nanoTime();
    private final long wall = System.currentTimeMillis();

    long millis() {
        return Math.max((System.nanoTime() - nanos) / 1_000_000, System.currentTimeMillis() - wall);
    }
}
