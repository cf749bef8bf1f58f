package chancery;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Pattern;

/**
 * Checks tool calls against a token's {@code authorization_details} (RFC 9396). All packages are tested against
 * the vectors in tests/clients/vectors/tool-calls.json.
 */
final class ToolLimits {
    /** A scope-token (RFC 6749 §3.3) without {@code *}. */
    private static final Pattern TOOL_NAME = Pattern.compile("[!-~&&[^\"*\\\\]]{1,128}");
    private static final Pattern JSON_NUMBER = Pattern.compile("-?(0|[1-9][0-9]*)(\\.[0-9]+)?([eE][+-]?[0-9]{1,9})?");
    private static final Pattern DOT_SEGMENT = Pattern.compile("(\\A|[/\\\\])\\.\\.?([/\\\\]|\\z)");

    private ToolLimits() {}

    /** Names the part of the call that the limits forbid. Returns null if one of them allows it, or there are none. */
    static String excess(List<?> limits, String tool, Map<String, ?> arguments, String action, String location) {
        String excess = limits.isEmpty() ? null : "tool";
        for (Object it : limits) {
            if (excess != null && it instanceof Map<?, ?> limit && matches((String) limit.get("tool"), tool)) {
                excess = excess(limit, arguments, action, location);
            }
        }
        return excess;
    }

    private static String excess(Map<?, ?> limit, Map<String, ?> arguments, String action, String location) {
        if (limit.containsKey("actions") && list(limit, "actions").stream().noneMatch(it -> it.equals(action))) {
            return "action";
        }
        if (limit.containsKey("locations") && list(limit, "locations").stream().noneMatch(it -> it.equals(location))) {
            return "location";
        }
        Map<?, ?> limited = limit.get("arguments") instanceof Map<?, ?> it ? it : Map.of();
        for (Object name : limited.keySet()) {
            var values = (Map<?, ?>) limited.get(name);
            boolean isOmitted = Boolean.TRUE.equals(values.get("absent")) && isAbsent(folded(name), arguments);
            if (!isOmitted && !hasAt(values, (String) name, arguments)) {
                return "argument " + name;
            }
        }
        return null;
    }

    private static boolean matches(String pattern, String tool) {
        return TOOL_NAME.matcher(tool).matches() && fitsSegment(pattern, tool) && !pattern.equals(tool + "*");
    }

    /**
     * Whether {@code arguments} has an allowed value at {@code path}. A dot is either part of a key or separates
     * keys. A tool may read it either way, so every reading whose first key exists must be allowed.
     */
    private static boolean hasAt(Map<?, ?> values, String path, Object arguments) {
        var readings = new ArrayList<Boolean>();
        if (arguments instanceof Map<?, ?> object) {
            if (object.containsKey(path)) {
                readings.add(has(values, object.get(path)));
            }
            for (int dot = path.indexOf('.'); dot >= 0; dot = path.indexOf('.', dot + 1)) {
                if (object.containsKey(path.substring(0, dot))) {
                    readings.add(hasAt(values, path.substring(dot + 1), object.get(path.substring(0, dot))));
                }
            }
        }
        return !readings.isEmpty() && !readings.contains(false);
    }

    private static boolean has(Map<?, ?> values, Object value) {
        List<?> listed = list(values, "one_of");
        return switch (value) {
            case Boolean flag -> listed.contains(flag.toString());
            case String text -> listed.contains(text) || list(values, "patterns").stream().anyMatch(it -> fits((String) it, text));
            case Number _ when decimal(value) instanceof BigDecimal number -> values.containsKey("minimum")
                    ? decimal(values.get("minimum")).compareTo(number) <= 0 && number.compareTo(decimal(values.get("maximum"))) <= 0
                    : listed.stream().map(ToolLimits::decimal).anyMatch(it -> it != null && it.compareTo(number) == 0);
            case null, default -> false;
        };
    }

    /** A final {@code *} matches any rest, and any other {@code *} the rest of one non-empty segment. */
    private static boolean fits(String pattern, String value) {
        String[] wanted = pattern.split("/", -1), parts = value.split("/", wanted.length);
        boolean fits = parts.length == wanted.length && !DOT_SEGMENT.matcher(value).find();
        for (int index = 0; fits && index < parts.length; index++) {
            boolean isEmptyForStar = index < parts.length - 1 && wanted[index].equals("*") && parts[index].isEmpty();
            fits = !isEmptyForStar && fitsSegment(wanted[index], parts[index]);
        }
        return fits;
    }

    private static boolean fitsSegment(String pattern, String text) {
        return pattern.endsWith("*") ? text.startsWith(pattern.substring(0, pattern.length() - 1)) : text.equals(pattern);
    }

    /** Whether no reading of the folded {@code path} finds a value. */
    private static boolean isAbsent(String path, Object arguments) {
        return arguments instanceof Map<?, ?> object && object.entrySet().stream().allMatch(member -> {
            String key = folded(member.getKey()) + ".";
            return !key.startsWith(path + ".") && (!path.startsWith(key) || isAbsent(path.substring(key.length()), member.getValue()));
        });
    }

    /** Ignores case, as some JSON decoders do. */
    private static String folded(Object name) {
        return String.valueOf(name).toLowerCase(Locale.ROOT).toUpperCase(Locale.ROOT);
    }

    /** Returns null unless the value is written as a JSON number. */
    private static BigDecimal decimal(Object value) {
        return JSON_NUMBER.matcher(value.toString()).matches() ? new BigDecimal(value.toString()) : null;
    }

    private static List<?> list(Map<?, ?> object, String name) {
        return object.get(name) instanceof List<?> list ? list : List.of();
    }
}
