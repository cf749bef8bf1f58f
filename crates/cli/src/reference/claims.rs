//! `token-claims.md`: the claims of tokens that the encoder writes with every optional field set.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_credential::{
    ArgumentLimit, ArgumentValues, CertificateThumbprint, Claims, ExtraClaims, Onward,
    Restrictions, Revision, SigningKey, SigningKeyNumber, SpiffeId, StatusReference, TokenId,
    ToolCalls, Transaction,
};
use chancery_testing::{assert_generated_section, markdown_table};
use serde_json::{Map, Value};

/// Each claim: when a token has it, and its meaning.
const CLAIMS: [(&str, &str, &str); 21] = [
    (
        "iss",
        "Always",
        "The cluster's issuer URL. Compare it byte for byte.",
    ),
    (
        "sub",
        "Always",
        "The SPIFFE ID of the agent or person on whose behalf the token is used.",
    ),
    (
        "aud",
        "Always",
        "The service that the token is for: one string, never a list.",
    ),
    (
        "client_id",
        "Always",
        "The agent that requested the token: the outermost `act.sub`, or else `sub`.",
    ),
    (
        "iat",
        "Always",
        "When the token was issued, in seconds since the Unix epoch.",
    ),
    (
        "exp",
        "Always",
        "When the token expires, in seconds since the Unix epoch.",
    ),
    (
        "jti",
        "Always",
        "The token ID: 16 bytes in base64url. The first four bytes are the number of the signing key.",
    ),
    (
        "rev",
        "Always",
        "The revision of the revocation state when the token was minted. The token is revoked if one of its subjects has a higher watermark.",
    ),
    (
        "own",
        "Always",
        "The owners of the subject and of every actor, and the tenant.",
    ),
    (
        "tenant",
        "If it is for a tenant",
        "The customer that the token is for. No exchange changes it.",
    ),
    (
        "scope",
        "If it has scopes",
        "The scopes, separated by spaces.",
    ),
    (
        "set",
        "If there are any",
        "The grant sets under which the token was minted. It also names the agent's instance (`instance@NUMBER`) and template (`template@HASH`), and the token's connection (`connection@NAME`).",
    ),
    (
        "cnf",
        "Unless it is a bearer token",
        "What the token is bound to: a client certificate (`x5t#S256`, RFC 8705) or a DPoP key (`jkt`, RFC 9449).",
    ),
    (
        "act",
        "After delegation",
        "The agent that acts for `sub`. Earlier actors are nested inside it (RFC 8693).",
    ),
    (
        "anc",
        "After an exchange",
        "The IDs of the parent tokens. Revoking any of them revokes this token.",
    ),
    (
        "onward",
        "If its audience has onward rules",
        "What the chain passes on at other audiences. Only nodes read it.",
    ),
    (
        "may_act",
        "On request",
        "The agent that may exchange this token to act for its subject.",
    ),
    (
        "depth",
        "If a grant limits it",
        "How many more times the token may be delegated.",
    ),
    (
        "authorization_details",
        "If tool calls are limited",
        "The only tool calls that the token allows (RFC 9396). The service must enforce them. An entry with `\"approval\":\"required\"` allows nothing until a person approves the call at a gateway.",
    ),
    (
        "request",
        "In a transaction token",
        "The one request that the token is for: its method, target and the SHA-256 of its body. `once` marks a single-use token.",
    ),
    (
        "status",
        "If the audience uses status lists",
        "The token's index in a Token Status List, and that list's URL.",
    ),
];

/// Claims with every field set. The literal has no `..`, so the compiler flags a new field.
fn every_claim() -> Claims {
    let agent = |name: &str| {
        format!("spiffe://example.org/{name}")
            .parse::<SpiffeId>()
            .unwrap()
    };
    let tool_call = ToolCalls {
        tool: "pay.send".parse().unwrap(),
        actions: Vec::new(),
        locations: Vec::new(),
        arguments: vec![ArgumentLimit {
            name: "amount".to_owned(),
            values: ArgumentValues::Between(0, 100),
        }],
    };
    let restrictions = Restrictions {
        key: None,
        may_act: Some(agent("courier")),
        depth: Some(1),
        tool_calls: vec![tool_call],
        transaction: Some(Transaction {
            method: "POST".to_owned(),
            target: "/pay".to_owned(),
            body_sha256: *CertificateThumbprint::of_certificate(b"{}").as_bytes(),
            single_use: true,
        }),
        svid: false,
    };
    Claims {
        iss: "https://chancery.example.org".to_owned(),
        sub: agent("planner"),
        aud: "https://ledger.example/v1".parse().unwrap(),
        client_id: agent("billing"),
        iat: 1_800_000_000,
        exp: 1_800_000_030,
        jti: TokenId::new(SigningKeyNumber(19), *b"example-id-2"),
        scope: "ledger:read ledger:write".parse().unwrap(),
        rev: Revision(412),
        own: vec!["payments".parse().unwrap()],
        set: vec!["ledger-users".parse().unwrap()],
        anc: vec![TokenId::new(SigningKeyNumber(20), *b"example-id-1")],
        act: vec![agent("billing")],
        cnf: Some(CertificateThumbprint::of_certificate(b"example")),
        narrowed: restrictions.boxed(),
    }
}

#[test]
fn the_reference_is_current() {
    let status = StatusReference {
        index: 7,
        uri: "https://chancery.example.org/oauth/status/LIST".to_owned(),
    };
    let key = SigningKey::from_seed(&[1; 32]);
    let onward = Onward {
        aud: "https://bank.example".parse().unwrap(),
        scope: "pay".parse().unwrap(),
        exp: 1_800_000_030,
        bearer: false,
        set: Vec::new(),
        depth: None,
        tool_calls: Vec::new(),
    };
    let extra = ExtraClaims::new(Some("payments"), &[onward], Map::new());
    let token = key
        .token_with(&every_claim(), Some(&status), &extra)
        .unwrap();
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap());
    let mut payload: Map<String, Value> = serde_json::from_slice(&payload.unwrap()).unwrap();
    let rows = CLAIMS.map(|(name, when, meaning)| {
        let example = payload.remove(name).expect(name);
        [
            format!("`{name}`"),
            when.to_owned(),
            meaning.to_owned(),
            format!("`{example}`"),
        ]
    });
    assert!(payload.is_empty(), "describe these claims: {payload:?}");
    let table = markdown_table(["Claim", "Present", "Meaning", "Example"], rows);
    assert_generated_section("docs/reference/token-claims.md", &table);
}
