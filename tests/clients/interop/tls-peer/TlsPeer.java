import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.cert.CRL;
import java.security.cert.CertStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.cert.CollectionCertStoreParameters;
import java.security.cert.PKIXBuilderParameters;
import java.security.cert.TrustAnchor;
import java.security.cert.X509CertSelector;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import javax.net.ssl.CertPathTrustManagerParameters;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLServerSocket;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManagerFactory;

/**
 * Connects two programs in Java over TLS, each with the certificate of an agent and the revocation
 * lists. Prints the names that the server saw.
 *
 * <pre>java TlsPeer DIR CRL</pre>
 *
 * <p>DIR has svid.pem, svid.key and workload-root.pem. CRL is a file with revocation lists, PEM.
 */
final class TlsPeer {
    private TlsPeer() {}

    public static void main(final String[] arguments) throws Exception {
        final SSLContext context = context(Path.of(arguments[0]), Path.of(arguments[1]));
        final InetAddress loopback = InetAddress.getLoopbackAddress();
        try (SSLServerSocket listener =
                        (SSLServerSocket)
                                context.getServerSocketFactory().createServerSocket(0, 1, loopback);
                SSLSocket client =
                        (SSLSocket)
                                context.getSocketFactory()
                                        .createSocket(loopback, listener.getLocalPort())) {
            listener.setNeedClientAuth(true);
            final CompletableFuture<String> seen =
                    CompletableFuture.supplyAsync(() -> accept(listener));
            client.startHandshake();
            System.out.println(seen.get());
        } catch (ExecutionException refused) {
            System.err.println("the server refused: " + refused.getCause());
            System.exit(1);
        }
    }

    private static String accept(final SSLServerSocket listener) {
        try (SSLSocket accepted = (SSLSocket) listener.accept()) {
            accepted.startHandshake();
            final Certificate[] chain = accepted.getSession().getPeerCertificates();
            return ((X509Certificate) chain[0]).getSubjectAlternativeNames().toString();
        } catch (java.io.IOException | java.security.cert.CertificateParsingException refused) {
            throw new IllegalStateException(refused);
        }
    }

    private static SSLContext context(final Path home, final Path lists) throws Exception {
        final CertificateFactory factory = CertificateFactory.getInstance("X.509");
        final Certificate[] chain =
                certificates(factory, home.resolve("svid.pem")).toArray(new Certificate[0]);
        final char[] password = new char[0];
        final KeyStore keys = KeyStore.getInstance("PKCS12");
        keys.load(null, password);
        keys.setKeyEntry("svid", key(home.resolve("svid.key")), password, chain);
        final KeyManagerFactory own = KeyManagerFactory.getInstance("PKIX");
        own.init(keys, password);

        final Collection<? extends Certificate> roots =
                certificates(factory, home.resolve("workload-root.pem"));
        final TrustAnchor anchor =
                new TrustAnchor((X509Certificate) roots.iterator().next(), null);
        final PKIXBuilderParameters trusted =
                new PKIXBuilderParameters(Set.of(anchor), new X509CertSelector());
        final Collection<? extends CRL> revoked;
        try (InputStream file = Files.newInputStream(lists)) {
            revoked = factory.generateCRLs(file);
        }
        trusted.setRevocationEnabled(true);
        trusted.addCertStore(
                CertStore.getInstance("Collection", new CollectionCertStoreParameters(revoked)));
        final TrustManagerFactory others = TrustManagerFactory.getInstance("PKIX");
        others.init(new CertPathTrustManagerParameters(trusted));

        final SSLContext context = SSLContext.getInstance("TLSv1.3");
        context.init(own.getKeyManagers(), others.getTrustManagers(), null);
        return context;
    }

    private static Collection<? extends Certificate> certificates(
            final CertificateFactory factory, final Path file) throws Exception {
        return factory.generateCertificates(new ByteArrayInputStream(Files.readAllBytes(file)));
    }

    private static PrivateKey key(final Path file) throws Exception {
        final List<String> lines = Files.readAllLines(file);
        final String body =
                String.join("", lines.stream().filter(line -> !line.startsWith("-")).toList());
        final byte[] der = Base64.getDecoder().decode(body);
        return KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(der));
    }
}
