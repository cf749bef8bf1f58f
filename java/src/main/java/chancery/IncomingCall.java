package chancery;

import java.security.cert.Certificate;
import java.security.cert.CertificateEncodingException;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Function;

/** The facts of a request that a {@link Verifier} checks. */
public final class IncomingCall {
    /**
     * The maximum length of a header or path. Any token or proof fits, and the verification request stays
     * small enough for a node to accept.
     */
    static final int MAX_LENGTH = 8192;

    final String method;
    final String target;
    // Each of these is null if the request has none.
    final String token;
    final String proof;
    final String certificateSha256;
    final String tool;
    final Map<String, ?> arguments;

    private IncomingCall(String method, String target, String token, String proof, String certificateSha256, String tool, Map<String, ?> arguments) {
        this.method = Objects.requireNonNull(method);
        this.target = target;
        this.token = token;
        this.proof = proof;
        this.certificateSha256 = certificateSha256;
        this.tool = tool;
        this.arguments = arguments;
    }

    /**
     * An HTTP request.
     *
     * @param target the path or URL as the client sent it, without decoding. Only its path is used.
     * @param headers returns all values of the named header, or null
     */
    public static IncomingCall of(String method, String target, Function<String, List<String>> headers) {
        String[] credential = only(headers.apply("Authorization")).split(" ", 2);
        String token = credential.length == 2 ? credential[1].stripLeading() : "", proof = null;
        if (credential[0].equalsIgnoreCase("DPoP")) {
            proof = only(headers.apply("DPoP"));
            token = proof.isEmpty() ? "" : token;
        } else if (!credential[0].equalsIgnoreCase("Bearer")) {
            token = null;
        }
        return new IncomingCall(method, target, token, proof, null, null, null);
    }

    /** A call with a bearer token that did not arrive over HTTP, such as a message from a queue. */
    public static IncomingCall bearer(String token) {
        return new IncomingCall("", "", token == null || token.length() <= MAX_LENGTH ? token : "", null, null, null, null);
    }

    /** Adds the client's TLS certificate, which a certificate-bound token needs. */
    public IncomingCall withCertificate(Certificate certificate) {
        try {
            return new IncomingCall(method, target, token, proof, Jose.sha256(certificate.getEncoded()), tool, arguments);
        } catch (CertificateEncodingException error) {
            throw new IllegalArgumentException("cannot encode the client's certificate", error);
        }
    }

    /** Adds the tool that is called, which the token's tool limits must allow. The arguments are parsed JSON. */
    public IncomingCall withTool(String tool, Map<String, ?> arguments) {
        return new IncomingCall(method, target, token, proof, certificateSha256, Objects.requireNonNull(tool), Objects.requireNonNull(arguments));
    }

    /** The header's value, or an empty string if it is missing, repeated or too long. */
    private static String only(List<String> values) {
        return values != null && values.size() == 1 && values.getFirst().length() <= MAX_LENGTH ? values.getFirst() : "";
    }

    /** A challenge in the scheme that the request used (RFC 9449 §7.1). */
    Map<String, String> challenge(String error, String more) {
        String scheme = proof == null ? "Bearer" : "DPoP algs=\"ES256 EdDSA Ed25519\",";
        return Map.of("WWW-Authenticate", scheme + " error=\"" + error + "\"" + more);
    }
}
