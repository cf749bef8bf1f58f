package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.nimbusds.jose.util.Base64URL;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.security.Signature;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** Tests which DPoP proofs are accepted without a node. The node's clock is decades behind this process's. */
class ProofTest {
    private static final String URL = "https://a.test/b";
    private static final String PAYLOAD = "{\"jti\":\"one\",\"htm\":\"GET\",\"htu\":\"" + URL + "\",\"ath\":\"hash\",\"iat\":1000060}";

    private final KeyPair key = KeyPairGenerator.getInstance("Ed25519").generateKeyPair();
    private final String header = header(key, "EdDSA");

    ProofTest() throws Exception {}

    private static String header(KeyPair key, String algorithm) {
        var x = Base64URL.encode(Arrays.copyOfRange(key.getPublic().getEncoded(), 12, 44));
        return Base64URL.encode("{\"alg\":\"" + algorithm + "\",\"jwk\":{\"kty\":\"OKP\",\"crv\":\"Ed25519\",\"x\":\"" + x + "\"}}").toString();
    }

    private static String sign(KeyPair key, String header, String payload) throws Exception {
        String input = header + "." + Base64URL.encode(payload);
        var signature = Signature.getInstance("Ed25519");
        signature.initSign(key.getPrivate());
        signature.update(input.getBytes(UTF_8));
        return input + "." + Base64URL.encode(signature.sign());
    }

    private boolean follows(String proof) {
        var aMinute = new Stopwatch() {
            @Override
            long millis() {
                return 60_000;
            }
        };
        return new Proof(proof).follows(new Acceptance(Map.of(), List.of(), 0, aMinute, 0, 1_000_000, header), "GET", URL, "hash");
    }

    @Test
    void everyDoubtGoesToANode() throws Exception {
        String valid = sign(key, header, PAYLOAD);
        assertTrue(follows(valid));
        assertTrue(follows(sign(key, header, PAYLOAD.replace("60}", "65}"))));
        String[][] changes = {
            {"60}", "66}"}, {"60}", "54}"}, {"60}", "60.5}"}, {"1000060", "\"1000060\""}, {"GET", "get"}, {"/b", "/b/"}, {"hash", "other"},
            {"one", ""}, {"\"one\"", "1"}, {"one", "\\ud800"}, {"one", "x".repeat(4096)}, {"{", "{\"htm\":\"PUT\","}, {"{", "{\"htm\":null,"}, {"}", "}{}"},
        };
        for (String[] change : changes) {
            assertFalse(follows(sign(key, header, PAYLOAD.replace(change[0], change[1]))), change[1]);
        }
        KeyPair other = KeyPairGenerator.getInstance("Ed25519").generateKeyPair();
        String withSpareBit = valid.substring(0, valid.length() - 1) + (char) (valid.charAt(valid.length() - 1) + 1);
        for (String proof : List.of(sign(other, header, PAYLOAD), sign(other, header(other, "EdDSA"), PAYLOAD),
                sign(key, header(key, "Ed25519"), PAYLOAD), valid + "==", valid + ".", withSpareBit, header + "..", "", "ä")) {
            assertFalse(follows(proof), proof);
        }
    }

    @Test
    void aProofIsIdentifiedByItsKeyAndItsJti() throws Exception {
        long id = new Proof(sign(key, header, PAYLOAD)).id;
        assertEquals(id, new Proof(sign(key, header(key, "Ed25519"), PAYLOAD.replace("GET", "PUT"))).id);
        assertNotEquals(id, new Proof(sign(key, header, PAYLOAD.replace("one", "two"))).id);
        KeyPair other = KeyPairGenerator.getInstance("Ed25519").generateKeyPair();
        assertNotEquals(id, new Proof(sign(other, header(other, "EdDSA"), PAYLOAD)).id);
    }
}
