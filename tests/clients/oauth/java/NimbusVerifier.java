import com.nimbusds.jose.JOSEObjectType;
import com.nimbusds.jose.JWSAlgorithm;
import com.nimbusds.jose.jwk.source.JWKSourceBuilder;
import com.nimbusds.jose.proc.DefaultJOSEObjectTypeVerifier;
import com.nimbusds.jose.proc.JWSVerificationKeySelector;
import com.nimbusds.jose.proc.SecurityContext;
import com.nimbusds.jwt.JWTClaimsSet;
import com.nimbusds.jwt.proc.DefaultJWTClaimsVerifier;
import com.nimbusds.jwt.proc.DefaultJWTProcessor;
import java.net.URI;
import java.util.Set;

/** Nimbus: verifies a token with the JWKS. */
public final class NimbusVerifier {
    private NimbusVerifier() {}

    public static void main(String[] arguments) throws Exception {
        String issuer = System.getenv("ISSUER");
        var keySet = URI.create(issuer + "/.well-known/jwks.json").toURL();
        var keys = JWKSourceBuilder.create(keySet).build();
        var expected = new JWTClaimsSet.Builder().issuer(issuer).subject(System.getenv("AGENT")).build();
        var processor = new DefaultJWTProcessor<SecurityContext>();
        processor.setJWSTypeVerifier(new DefaultJOSEObjectTypeVerifier<>(new JOSEObjectType("at+jwt")));
        processor.setJWSKeySelector(new JWSVerificationKeySelector<>(JWSAlgorithm.ES256, keys));
        processor.setJWTClaimsSetVerifier(
                new DefaultJWTClaimsVerifier<>(System.getenv("RESOURCE"), expected, Set.of("exp")));
        var claims = processor.process(System.getenv("TOKEN"), null);
        System.out.println(claims.getSubject() + " " + claims.getStringClaim("scope"));
    }
}
