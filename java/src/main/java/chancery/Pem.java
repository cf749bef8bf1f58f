package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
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
import java.util.List;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Reads keys and certificates. Errors are {@link IllegalArgumentException}s. */
final class Pem {
    private static final Pattern KEY = Pattern.compile("-----BEGIN PRIVATE KEY-----([^-]+)-----END");

    private Pem() {}

    /** The text itself if it is PEM, and otherwise the contents of the file that it names. */
    static String textOf(String source, String what) {
        return source.contains("-----BEGIN") ? source : read(source, what);
    }

    static String read(String path, String what) {
        try {
            return new String(Files.readAllBytes(Path.of(path)), UTF_8).replace("\ufeff", "").strip();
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
                var encoded = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(block.group(1)));
                return KeyFactory.getInstance(algorithm).generatePrivate(encoded);
            } catch (GeneralSecurityException | IllegalArgumentException otherAlgorithm) {
                continue;
            }
        }
        throw new IllegalArgumentException("the key must be an unencrypted Ed25519, P-256 or RSA key in PKCS #8 PEM");
    }

    /**
     * Builds a TLS context. If {@code roots} is empty, it trusts the system's roots. {@code identity} is a
     * private key and its certificate in PEM, or an empty list.
     */
    static SSLContext context(String roots, List<String> identity) {
        try {
            KeyStore trusted = roots.isEmpty() ? null : emptyStore(), own = emptyStore();
            for (Certificate root : roots.isEmpty() ? new Certificate[0] : certificates(roots)) {
                trusted.setCertificateEntry("root-" + trusted.size(), root);
            }
            if (!identity.isEmpty()) {
                own.setKeyEntry("identity", privateKey(identity.get(0)), new char[0], certificates(identity.get(1)));
            }
            var trust = TrustManagerFactory.getInstance("PKIX");
            trust.init(trusted);
            var keys = KeyManagerFactory.getInstance("SunX509");
            keys.init(own, new char[0]);
            var context = SSLContext.getInstance("TLS");
            context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
            return context;
        } catch (GeneralSecurityException | IOException error) {
            throw new IllegalArgumentException("cannot use the root certificate or the profile: " + error.getMessage());
        }
    }

    private static KeyStore emptyStore() throws GeneralSecurityException, IOException {
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }

    private static Certificate[] certificates(String pem) throws GeneralSecurityException {
        var text = new ByteArrayInputStream(pem.getBytes(UTF_8));
        return CertificateFactory.getInstance("X.509").generateCertificates(text).toArray(Certificate[]::new);
    }
}
