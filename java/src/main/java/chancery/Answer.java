package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;

import chancery.ChanceryException.Kind;
import com.nimbusds.jose.util.JSONObjectUtils;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.text.ParseException;
import java.util.Map;
import java.util.Objects;

/** A node's response. The body is empty if it is not a JSON object. */
record Answer(int status, Map<String, Object> body, String nonce) {
    static Map<String, Object> parse(byte[] utf8) {
        try {
            String json = UTF_8.newDecoder().decode(ByteBuffer.wrap(utf8)).toString();
            return Objects.requireNonNullElse(JSONObjectUtils.parse(json), Map.of());
        } catch (CharacterCodingException | ParseException notJson) {
            return Map.of();
        }
    }

    String text(String member) {
        return body.get(member) instanceof String text ? text : "";
    }

    String description() {
        return body.containsKey("error_description") ? text("error_description") : "status " + status;
    }

    ChanceryException toException() {
        Kind kind = status == 429 ? Kind.THROTTLED : Kind.REFUSED;
        boolean isStop = Boolean.TRUE.equals(body.get("stopped"));
        return new ChanceryException(isStop ? Kind.STOPPED : kind, text("reason"), description());
    }

    /** Omits the body, which may have a token. */
    @Override
    public String toString() {
        return "status " + status;
    }
}
