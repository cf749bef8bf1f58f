package chancery;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.nimbusds.jose.util.Base64URL;
import java.nio.ByteBuffer;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.PublicKey;
import java.security.Signature;
import java.security.spec.X509EncodedKeySpec;
import java.util.Base64;
import java.util.Collections;
import java.util.HexFormat;
import java.util.Map;
import java.util.UUID;
import java.util.WeakHashMap;
import java.util.regex.Pattern;

/** A DPoP proof (RFC 9449) as a caller sent it. */
final class Proof {
    private static final int MAX_BYTES = 4096;
    private static final long MAX_SKEW_MS = 5000;
    /** Strings without escapes, and whole numbers: the JSON on which all parsers agree. */
    private static final Pattern MEMBER = Pattern.compile("\"[a-z_]++\": ?(?:\"[ -~&&[^\"\\\\]]*+\"|[1-9][0-9]{0,11})");
    private static final Pattern PLAIN_OBJECT = Pattern.compile("\\{" + MEMBER + "(?:, ?" + MEMBER + "){0,15}}");
    private static final Pattern PLAIN_URL = Pattern.compile("https?://[!-~&&[^?#\\\\]]++");
    /** The DER encodings of a SubjectPublicKeyInfo, up to the coordinates. */
    private static final String P256_PREFIX = "3059301306072a8648ce3d020106082a8648ce3d03010703420004", ED25519_PREFIX = "302a300506032b6570032100";
    /** Imported keys by protected header. An entry lasts as long as a verdict has its header. */
    private static final Map<String, PublicKey> KEYS = Collections.synchronizedMap(new WeakHashMap<>());
    /** Keeps a caller from choosing where its proofs go in {@link AcceptedProofs}. */
    private static final String SALT = UUID.randomUUID().toString();

    final String header;
    /** A hash of the key and the {@code jti}. */
    final long id;
    private final String text;
    private final Map<String, Object> claims;
    private final Map<?, ?> jwk;

    /** Parses any text, and verifies nothing. */
    Proof(String text) {
        this.text = text;
        header = text.substring(0, Math.max(text.indexOf('.'), 0));
        claims = Jose.claimsOf(text);
        jwk = Answer.parse(new Base64URL(header).decode()).get("jwk") instanceof Map<?, ?> key ? key : Map.of();
        id = ByteBuffer.wrap(Jose.digest((SALT + jwk.get("x") + " " + claim("jti")).getBytes(UTF_8))).getLong();
    }

    /** The named claim, or an empty string if it is no string. */
    String claim(String name) {
        return claims.get(name) instanceof String value ? value : "";
    }

    /**
     * Whether the node that gave {@code verdict} would certainly accept this proof too, unless it is a replay.
     * That node has validated the header and its key.
     */
    boolean follows(Acceptance verdict, String method, String url, String tokenSha256) {
        String[] parts = text.split("\\.", -1);
        if (text.length() > MAX_BYTES || parts.length != 3 || !header.equals(verdict.proofHeader())) {
            return false;
        }
        try {
            String payload = new String(decode(parts[1]), ISO_8859_1);
            long nowMs = 1000 * verdict.nodeTime() + verdict.age().millis();
            // Counting the members finds duplicates, whichever version of the JSON parser the application has.
            return PLAIN_OBJECT.matcher(payload).matches() && MEMBER.matcher(payload).results().count() == claims.size()
                    && !method.isEmpty() && claim("htm").equals(method)
                    && claim("htu").equals(url) && PLAIN_URL.matcher(url).matches()
                    && claim("ath").equals(tokenSha256) && !claim("jti").isEmpty()
                    && Math.abs(1000 * Reply.number(claims, "iat") - nowMs) <= MAX_SKEW_MS
                    && isSigned(verdict.proofHeader(), header + "." + parts[1], decode(parts[2]));
        } catch (IllegalArgumentException | GeneralSecurityException _) {
            return false;
        }
    }

    private boolean isSigned(String sharedHeader, String input, byte[] signature) throws GeneralSecurityException {
        boolean isP256 = "EC".equals(jwk.get("kty"));
        PublicKey key = KEYS.get(sharedHeader);
        if (key == null) {
            String der = isP256 ? P256_PREFIX + coordinate("x") + coordinate("y") : ED25519_PREFIX + coordinate("x");
            key = KeyFactory.getInstance(isP256 ? "EC" : "Ed25519").generatePublic(new X509EncodedKeySpec(HexFormat.of().parseHex(der)));
            KEYS.put(sharedHeader, key);
        }
        var verifier = Signature.getInstance(isP256 ? "SHA256withECDSAinP1363Format" : "Ed25519");
        verifier.initVerify(key);
        verifier.update(input.getBytes(UTF_8));
        return signature.length == 64 && verifier.verify(signature);
    }

    private String coordinate(String name) {
        return HexFormat.of().formatHex(decode(String.valueOf(jwk.get(name))));
    }

    private static byte[] decode(String base64url) {
        byte[] bytes = Base64.getUrlDecoder().decode(base64url);
        if (!Base64.getUrlEncoder().withoutPadding().encodeToString(bytes).equals(base64url)) {
            throw new IllegalArgumentException("not canonical base64url");
        }
        return bytes;
    }
}
