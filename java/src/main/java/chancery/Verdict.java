package chancery;

/** The result of {@link Verifier#verify}: the caller, or the response with which to refuse the call. */
public sealed interface Verdict permits Caller, Refusal {}
