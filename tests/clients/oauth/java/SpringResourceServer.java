import org.springframework.security.oauth2.jwt.JwtDecoders;
import org.springframework.security.oauth2.jwt.JwtValidators;
import org.springframework.security.oauth2.jwt.NimbusJwtDecoder;

/** Spring Security: validates a token as a resource server would. */
public final class SpringResourceServer {
    private SpringResourceServer() {}

    public static void main(String[] arguments) {
        String issuer = System.getenv("ISSUER");
        NimbusJwtDecoder decoder = JwtDecoders.fromIssuerLocation(issuer);
        // The default accepts only `typ: JWT`, and access tokens have `at+jwt` (RFC 9068).
        decoder.setJwtValidator(JwtValidators.createAtJwtValidator()
                .issuer(issuer)
                .audience(System.getenv("RESOURCE"))
                .clientId(System.getenv("AGENT"))
                .build());
        var token = decoder.decode(System.getenv("TOKEN"));
        System.out.println(token.getSubject() + " " + token.getClaimAsString("scope"));
    }
}
