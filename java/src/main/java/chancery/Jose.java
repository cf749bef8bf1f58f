package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.nimbusds.jose.JOSEException;
import com.nimbusds.jose.JOSEObjectType;
import com.nimbusds.jose.JWSAlgorithm;
import com.nimbusds.jose.JWSHeader;
import com.nimbusds.jose.JWSObject;
import com.nimbusds.jose.Payload;
import com.nimbusds.jose.jwk.Curve;
import com.nimbusds.jose.jwk.ECKey;
import com.nimbusds.jose.jwk.gen.ECKeyGenerator;
import com.nimbusds.jose.util.Base64URL;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.security.PrivateKey;
import java.security.Signature;
import java.time.Instant;
import java.util.Base64;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;

/** Signs client assertions (RFC 7523) and DPoP proofs (RFC 9449). */
final class Jose {
    private static final JWSHeader PROOF_HEADER;
    private static final PrivateKey PROOF_KEY;

    static {
        try {
            ECKey key = new ECKeyGenerator(Curve.P_256).generate();
            var header = new JWSHeader.Builder(JWSAlgorithm.ES256).type(new JOSEObjectType("dpop+jwt"));
            PROOF_HEADER = header.jwk(key.toPublicJWK()).build();
            PROOF_KEY = key.toPrivateKey();
        } catch (JOSEException error) {
            throw new IllegalStateException("this JVM cannot generate a P-256 key", error);
        }
    }

    private Jose() {}

    static String assertion(PrivateKey key, String clientId, String issuer) {
        var algorithm = Map.of("EC", JWSAlgorithm.ES256, "RSA", JWSAlgorithm.RS256);
        var header = new JWSHeader(algorithm.getOrDefault(key.getAlgorithm(), JWSAlgorithm.EdDSA));
        long expiry = Instant.now().getEpochSecond() + 60;
        return sign(header, key, Map.of("iss", clientId, "sub", clientId, "aud", issuer, "exp", expiry));
    }

    /** Creates a DPoP proof for one request. If the token or the nonce is empty, its claim is omitted. */
    static String proof(String method, String url, String token, String nonce) {
        String hash = token.isEmpty() ? "" : sha256(token.getBytes(UTF_8));
        return sign(PROOF_HEADER, PROOF_KEY, Map.of("htm", method, "htu", url, "ath", hash, "nonce", nonce));
    }

    /** A token's claims, or none if it is malformed. This does not verify the token. */
    static Map<String, Object> claimsOf(String token) {
        String[] parts = token.split("\\.");
        return parts.length < 2 ? Map.of() : Answer.parse(new Base64URL(parts[1]).decode());
    }

    static String sha256(byte[] data) {
        return Base64.getUrlEncoder().withoutPadding().encodeToString(digest(data));
    }

    static byte[] digest(byte[] data) {
        try {
            return MessageDigest.getInstance("SHA-256").digest(data);
        } catch (GeneralSecurityException error) {
            throw new IllegalStateException(error);
        }
    }

    /**
     * Signs a JWT with the JDK's own signature API, because the Nimbus JOSE library needs an extra dependency
     * for Ed25519.
     */
    private static String sign(JWSHeader header, PrivateKey key, Map<String, Object> given) {
        var claims = new HashMap<>(given);
        claims.values().removeIf(""::equals);
        claims.putAll(Map.of("jti", UUID.randomUUID().toString(), "iat", Instant.now().getEpochSecond()));
        byte[] input = new JWSObject(header, new Payload(claims)).getSigningInput();
        var names = Map.of("EC", "SHA256withECDSAinP1363Format", "RSA", "SHA256withRSA");
        try {
            var signature = Signature.getInstance(names.getOrDefault(key.getAlgorithm(), "Ed25519"));
            signature.initSign(key);
            signature.update(input);
            return new String(input, UTF_8) + "." + Base64URL.encode(signature.sign());
        } catch (GeneralSecurityException error) {
            throw new IllegalArgumentException("cannot sign with the key: " + error.getMessage());
        }
    }
}
