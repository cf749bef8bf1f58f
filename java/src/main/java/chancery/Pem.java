package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.HexFormat;
import java.util.List;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/** Reads keys and certificates. Errors are {@link IllegalArgumentException}s. */
final class Pem {
    private static final Pattern KEY = Pattern.compile("-----BEGIN (EC )?PRIVATE KEY-----([^-]+)-----END");
    private static final Pattern CERTIFICATE = Pattern.compile("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----");
    private static final String P256_OID = "06082a8648ce3d030107";

    private Pem() {}

    /**
     * The text itself if it is PEM, and otherwise the contents of the file that it names. The text may have
     * {@code \n} for its line breaks, as in many environment files.
     */
    static String textOf(String source, String what) {
        return source.contains("-----BEGIN") ? source.replace("\\n", "\n") : read(source, what);
    }

    static String read(String path, String what) {
        try {
            return Files.readString(Path.of(path)).replace("\ufeff", "").strip();
        } catch (CharacterCodingException error) {
            throw new IllegalArgumentException("cannot read " + what + ": save it as UTF-8");
        } catch (IOException | InvalidPathException error) {
            // Keep the path out of the message, because the caller may have passed a secret instead of a path
            // by mistake.
            throw new IllegalArgumentException("cannot read " + what + ": " + error.getClass().getSimpleName());
        }
    }

    static PrivateKey privateKey(String pem) {
        var block = KEY.matcher(pem);
        for (String algorithm : block.find() ? List.of("Ed25519", "EC", "RSA") : List.<String>of()) {
            try {
                byte[] encoded = Base64.getMimeDecoder().decode(block.group(2));
                var pkcs8 = new PKCS8EncodedKeySpec(block.group(1) == null ? encoded : pkcs8Of(encoded));
                return KeyFactory.getInstance(algorithm).generatePrivate(pkcs8);
            } catch (GeneralSecurityException | IllegalArgumentException otherAlgorithm) {
                continue;
            }
        }
        throw new IllegalArgumentException("the key must be unencrypted UTF-8 PEM: an Ed25519, P-256 or RSA `PRIVATE KEY`, "
                + "or a P-256 `EC PRIVATE KEY`. `openssl pkey` converts other forms");
    }

    /** Wraps a P-256 key of RFC 5915 in PKCS #8, the only form that the JDK reads. */
    private static byte[] pkcs8Of(byte[] sec1) {
        String key = HexFormat.of().formatHex(sec1);
        if (!key.contains(P256_OID) || sec1.length > 127) {
            throw new IllegalArgumentException("not a P-256 key");
        }
        // The version, the algorithm and its curve, and the key as an octet string.
        String fields = "020100" + "301306072a8648ce3d0201" + P256_OID + "04%02x".formatted(sec1.length) + key;
        int length = fields.length() / 2;
        return HexFormat.of().parseHex((length > 127 ? "3081%02x" : "30%02x").formatted(length) + fields);
    }

    record Tls(SSLContext context, X509TrustManager trust) {}

    /**
     * Builds the TLS settings. Only if {@code roots} is null do they trust the system's roots. {@code identity}
     * is a private key and its certificate in PEM, or an empty list.
     */
    static Tls tls(String roots, List<String> identity) {
        try {
            KeyStore trusted = roots == null ? null : emptyStore(), own = emptyStore();
            for (Certificate root : roots == null ? new Certificate[0] : certificates(roots, "the root certificate's file")) {
                trusted.setCertificateEntry("root-" + trusted.size(), root);
            }
            if (!identity.isEmpty()) {
                own.setKeyEntry("identity", privateKey(identity.get(0)), new char[0], certificates(identity.get(1), "the identity's file"));
            }
            var trust = TrustManagerFactory.getInstance("PKIX");
            trust.init(trusted);
            var keys = KeyManagerFactory.getInstance("SunX509");
            keys.init(own, new char[0]);
            var context = SSLContext.getInstance("TLS");
            context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
            return new Tls(context, (X509TrustManager) trust.getTrustManagers()[0]);
        } catch (GeneralSecurityException | IOException error) {
            throw new IllegalArgumentException("cannot use the root certificate or the profile: " + error.getMessage());
        }
    }

    private static KeyStore emptyStore() throws GeneralSecurityException, IOException {
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }

    /** Skips comments and keys, which the JDK would try to parse. */
    private static Certificate[] certificates(String pem, String what) throws GeneralSecurityException {
        String blocks = CERTIFICATE.matcher(pem).results().map(MatchResult::group).collect(Collectors.joining("\n"));
        if (blocks.isEmpty()) {
            throw new IllegalArgumentException(what + " has no certificate in UTF-8 PEM");
        }
        var text = new ByteArrayInputStream(blocks.getBytes(UTF_8));
        return CertificateFactory.getInstance("X.509").generateCertificates(text).toArray(Certificate[]::new);
    }
}
