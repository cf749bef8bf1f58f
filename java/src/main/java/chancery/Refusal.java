package chancery;

import chancery.ChanceryException.Kind;
import com.nimbusds.jose.util.JSONObjectUtils;
import java.util.Collections;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;

/**
 * The HTTP response with which to refuse a call: {@link #status}, {@link #headers} and {@link #body}.
 *
 * @param error the OAuth error code, such as {@code invalid_token}
 */
public record Refusal(int status, Map<String, String> headers, String error, String description) implements Verdict {
    public Refusal {
        var all = new TreeMap<String, String>(String.CASE_INSENSITIVE_ORDER);
        all.putAll(Map.of("Content-Type", "application/json", "Cache-Control", "no-store"));
        all.putAll(headers);
        headers = Collections.unmodifiableMap(all);
    }

    /** The response for a handler that failed in {@link Caller#check} or {@link Caller#checkTool}. Empty for other errors. */
    public static Optional<Refusal> of(Throwable error) {
        return switch (error) {
            case null -> Optional.empty();
            // A 401 would make the client repeat a request that may have had an effect.
            case ChanceryException it when it.kind() == Kind.STOPPED ->
                    Optional.of(new Refusal(403, Map.of(), "stopped", "the request was stopped; it may have had an effect"));
            case ChanceryException it when it.reason().equals(Reasons.TOOL_CALL_NOT_ALLOWED) ->
                    Optional.of(new Refusal(403, Map.of(), "tool_call_not_allowed", it.getMessage()));
            default -> of(error.getCause());
        };
    }

    /** A JSON object with {@code error} and {@code error_description}. */
    public String body() {
        return JSONObjectUtils.toJSONString(Map.of("error", error, "error_description", description));
    }
}
