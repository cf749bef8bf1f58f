package chancery;

import java.util.Map;

/**
 * A node's answer to a service, which wraps a status, headers and a body.
 *
 * @param age the time since the request was sent
 * @param stamp what {@link VerdictCache#apply} returned for it
 */
record Reply(Map<String, Object> members, Stopwatch age, long stamp) {
    int status() {
        return ((Number) members.get("status")).intValue();
    }

    long revision() {
        return number(members, "revision");
    }

    /** The named member, or an empty map. */
    Map<?, ?> object(String name) {
        return members.get(name) instanceof Map<?, ?> object ? object : Map.of();
    }

    /** The named member, or 0. */
    static long number(Map<?, ?> object, String name) {
        return object.get(name) instanceof Number number ? number.longValue() : 0;
    }
}
