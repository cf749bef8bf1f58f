package chancery;

/**
 * The latest answer that shows a token to be valid.
 *
 * @param revision the last revision through which the token is known to be valid
 * @param age the time since the answer was requested
 */
record Confirmation(long revision, Stopwatch age) {}
