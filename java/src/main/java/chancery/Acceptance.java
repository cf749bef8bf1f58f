package chancery;

import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;

/**
 * A node's acceptance of a token, and the terms on which it may be reused.
 *
 * @param tags name everything that can revoke the token
 * @param stamp see {@link VerdictCache}
 * @param reuseMs the age up to which it may be reused
 * @param nodeTime the node's time when it answered, in seconds since the Unix epoch
 * @param proofHeader the protected header of the DPoP proof that the node accepted, or null
 */
record Acceptance(Map<String, Object> claims, List<?> tags, long stamp, Stopwatch age, long reuseMs, long nodeTime, String proofHeader) {
    static Acceptance of(Reply reply, Proof proof) {
        Map<?, ?> reuse = reply.object("reuse");
        List<?> tags = frozen(reuse.get("tags")) instanceof List<?> list ? list : List.of();
        return new Acceptance(frozenObject(reply.object("body")), tags, reply.stamp(), reply.age(),
                Reply.number(reuse, "ms"), Reply.number(reuse, "time"), proof == null ? null : proof.header.intern());
    }

    /** An immutable copy, because calls share the claims. Strings are interned, because most recur in many tokens. */
    private static Object frozen(Object json) {
        return switch (json) {
            case Map<?, ?> object -> frozenObject(object);
            case List<?> list -> list.stream().map(Acceptance::frozen).toList();
            case String text -> text.intern();
            case null, default -> json;
        };
    }

    private static Map<String, Object> frozenObject(Map<?, ?> object) {
        return object.entrySet().stream().filter(it -> it.getValue() != null)
                .collect(Collectors.toUnmodifiableMap(it -> it.getKey().toString().intern(), it -> frozen(it.getValue())));
    }
}
