import com.nimbusds.jose.jwk.JWK;
import java.io.File;
import java.security.KeyStore;
import java.util.List;
import org.springframework.security.oauth2.client.endpoint.NimbusJwtClientAuthenticationParametersConverter;
import org.springframework.security.oauth2.client.endpoint.OAuth2ClientCredentialsGrantRequest;
import org.springframework.security.oauth2.client.endpoint.RestClientClientCredentialsTokenResponseClient;
import org.springframework.security.oauth2.client.registration.ClientRegistrations;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.core.ClientAuthenticationMethod;

/** Spring Security: an agent gets one token with a JWT assertion, and one with its certificate. */
public final class SpringClient {
    private SpringClient() {}

    public static void main(String[] arguments) throws Exception {
        char[] password = "changeit".toCharArray();
        KeyStore keys = KeyStore.getInstance(new File(System.getenv("KEYS"), "rsa.p12"), password);
        JWK key = JWK.load(keys, "agent", password);
        var client = new RestClientClientCredentialsTokenResponseClient();
        client.addParametersConverter(new NimbusJwtClientAuthenticationParametersConverter<>(registration -> key));

        // The certificate for TLS is that of the key store which javax.net.ssl.keyStore names.
        for (var method : List.of(
                ClientAuthenticationMethod.PRIVATE_KEY_JWT, ClientAuthenticationMethod.SELF_SIGNED_TLS_CLIENT_AUTH)) {
            var registration = ClientRegistrations.fromIssuerLocation(System.getenv("ISSUER"))
                    .clientId(System.getenv("AGENT"))
                    .clientAuthenticationMethod(method)
                    .authorizationGrantType(AuthorizationGrantType.CLIENT_CREDENTIALS)
                    .build();
            var answer = client.getTokenResponse(new OAuth2ClientCredentialsGrantRequest(registration));
            System.out.println(method.getValue() + ": " + answer.getAccessToken().getScopes());
        }
    }
}
