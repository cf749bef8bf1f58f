package chancery;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URI;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A URL at which clients call a service.
 *
 * @param origin the scheme, host and port, in lower case and without a default port
 * @param prefix the path that a proxy may strip from requests, without a slash at its end
 */
record PublicUrl(String origin, String prefix) {
    private static final Pattern URL = Pattern.compile("([^/?#]*(?://[^/?#]*)?)([^?#]*).*", Pattern.DOTALL);
    private static final Pattern ESCAPE = Pattern.compile("%(\\p{XDigit}{2})");

    /** Parses any text. {@link URI} refuses some paths that clients send. */
    static PublicUrl of(String url) {
        Matcher parts = URL.matcher(url);
        parts.matches();
        String origin = parts.group(1).toLowerCase(Locale.ROOT);
        return new PublicUrl(origin.replaceFirst(origin.startsWith("https:") ? ":443$" : ":80$", ""), parts.group(2).replaceFirst("/$", ""));
    }

    boolean isHttp() {
        return origin.matches("https?://.+");
    }

    /**
     * Returns the URL that the client called, if {@code path} arrived. {@code signed} is the unverified URL in
     * its DPoP proof, and only decides whether the prefix was stripped. A path that has the prefix never gets
     * it again, or a proof for /v1/v1/a would open /v1/a.
     */
    String requested(String path, String signed) {
        if (signed.equals(origin + path) || hasPrefix(path) || !hasPrefix(of(signed).prefix)) {
            return origin + path;
        }
        // Both /v1 and /v1/ arrive as /.
        return origin + prefix + (path.equals("/") && !signed.endsWith("/") ? "" : path);
    }

    private boolean hasPrefix(String path) {
        List<String> wanted = segments(prefix), found = segments(path);
        return found.size() >= wanted.size() && found.subList(0, wanted.size()).equals(wanted);
    }

    /** Decodes each segment once, to one character for each byte. */
    private static List<String> segments(String path) {
        return Arrays.stream(new String(path.getBytes(UTF_8), ISO_8859_1).split("/", -1))
                .map(it -> ESCAPE.matcher(it).replaceAll(hex -> Matcher.quoteReplacement(Character.toString(Integer.parseInt(hex.group(1), 16)))))
                .toList();
    }
}
