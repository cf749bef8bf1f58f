//! The JSON schemas of the HTTP API's responses.

use serde_json::{Value, json};

fn typed(kind: &str, description: &str) -> Value {
    json!({ "type": kind, "description": description })
}

fn text(description: &str) -> Value {
    typed("string", description)
}

fn number(description: &str) -> Value {
    typed("integer", description)
}

fn objects(description: &str) -> Value {
    json!({ "type": "array", "items": { "type": "object" }, "description": description })
}

pub(super) fn schemas() -> Value {
    json!({
        "KeySet": {
            "type": "object",
            "required": ["keys"],
            "properties": { "keys": objects("The public keys, as JWKs (RFC 7517).") },
        },
        "Metadata": {
            "type": "object",
            "description": "The response also has other members of RFC 8414.",
            "required": ["issuer", "token_endpoint", "jwks_uri"],
            "properties": {
                "issuer": text("The `iss` claim of every token."),
                "token_endpoint": text("The URL of `/oauth/token`."),
                "jwks_uri": text("The URL of the JWKS."),
            },
        },
        "Token": {
            "type": "object",
            "required": ["access_token", "token_type", "expires_in", "scope"],
            "properties": {
                "access_token": text("The token."),
                "token_type": {
                    "enum": ["Bearer", "DPoP"],
                    "description": "The scheme to use in the `Authorization` header.",
                },
                "expires_in": number("The token's lifetime, in seconds."),
                "scope": text("The token's scopes, separated by spaces."),
                "issued_token_type": text("In a token exchange: the type of the new token."),
                "authorization_details": objects("The only tool calls that the token allows."),
            },
        },
        "Introspection": {
            "type": "object",
            "description": "If `active` is true, the response also contains the token's claims.",
            "required": ["active"],
            "properties": {
                "active": typed("boolean", "Whether the token is valid."),
                "sub": text("The SPIFFE ID of the token's subject."),
                "aud": text("The token's audience."),
                "scope": text("The token's scopes, separated by spaces."),
                "exp": number("When the token expires, in seconds since the Unix epoch."),
            },
        },
        "Changes": {
            "type": "object",
            "required": ["resync", "changes", "next", "more", "revision", "age_ms"],
            "properties": {
                "resync": typed("boolean", "If true, discard the state from all earlier responses: \
                    this response starts a full listing."),
                "changes": {
                    "type": "array",
                    "items": { "type": "object", "required": ["change"] },
                    "description": "The changes, in order. The member `change` gives each one's kind.",
                },
                "next": text("The value of `since` for the next request."),
                "more": typed("boolean", "If true, more changes follow. Request them immediately, \
                    before you verify any token."),
                "revision": number("Unless `more` is true: the revision that your view has reached."),
                "age_ms": number("Unless `more` is true: the greatest possible age of the node's \
                    state, in milliseconds."),
            },
        },
        "OauthError": {
            "type": "object",
            "required": ["error"],
            "properties": {
                "error": text("The OAuth error code, such as `invalid_scope`."),
                "error_description": text("What is wrong, and what to do."),
                "reason": text("The stable reason code."),
                "stopped": {
                    "type": "boolean",
                    "description": "True if a suspension, removal or revocation is the cause.",
                },
            },
        },
        "Answer": {
            "type": "object",
            "description": "What the workload agent would answer. Any HTTP status other than 200 is \
                an OAuth error about the service's own request.",
            "required": ["status", "headers"],
            "properties": {
                "status": { "type": "integer", "description": "The workload agent's status." },
                "headers": { "type": "object", "description": "Its headers, in lower case." },
                "body": { "type": "object", "description": "Its body." },
                "revision": {
                    "type": "integer",
                    "description": "The revision that was checked. Send it as `revision` in the \
                        next request to `/v1/ended`.",
                },
                "lease": {
                    "type": "object",
                    "description": "For a request with the header `Chancery-Lease`: how long \
                        verdicts may be reused, and which have changed.",
                },
                "reuse": {
                    "type": "object",
                    "description": "With `lease`, for an accepted token: how long this verdict \
                        lasts, and the tags that end it.",
                },
            },
        },
        "Error": {
            "type": "object",
            "properties": {
                "error": {
                    "type": "object",
                    "description": "The error.",
                    "required": ["reason", "message"],
                    "properties": {
                        "reason": text("The stable reason code."),
                        "message": text("What is wrong."),
                        "remedy": text("What to do."),
                    },
                },
            },
        },
    })
}
