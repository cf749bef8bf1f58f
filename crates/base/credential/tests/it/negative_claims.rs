//! Claims that are refused, each with the reason that is given for it.

use chancery_credential::{Defect, Malformed};

use crate::forge::{KID, nested_actors, refused, with_claims};

fn claim(claim: &'static str, what: &'static str) -> Malformed {
    let defect = Defect::Expected(what);
    Malformed::Claim { claim, defect }
}

fn missing(claim: &'static str) -> Malformed {
    let defect = Defect::Missing;
    Malformed::Claim { claim, defect }
}

fn too_many(claim: &'static str) -> Malformed {
    let defect = Defect::TooMany(8);
    Malformed::Claim { claim, defect }
}

#[test]
fn missing_required_claims_are_refused() {
    for name in ["iss", "sub", "aud", "client_id", "iat", "exp", "jti", "rev"] {
        refused(name, &with_claims(&[(name, "")]), missing(name));
    }
}

#[test]
fn malformed_string_claims_are_refused() {
    let agent = "a SPIFFE ID with a path";
    let issuer = "1 to 512 visible ASCII characters";
    let audience = "one audience";
    let id = "a token id: 22 characters of base64url";
    let scope = "1 to 64 scopes separated by single spaces";
    for (name, value, what) in [
        ("iss", "null", "a string"),
        ("iss", r#""""#, issuer),
        ("iss", r#""https://ca example""#, issuer),
        ("iss", r#""https://ca.example/\u0000""#, issuer),
        ("sub", "7", agent),
        ("sub", r#""agent/41""#, agent),
        ("sub", r#""spiffe://td""#, agent),
        ("sub", r#""spiffe://td/../a""#, agent),
        ("sub", r#""spiffe://TD/a""#, agent),
        ("aud", r#"["https://mcp.example"]"#, audience),
        (
            "aud",
            r#"["https://mcp.example","https://evil.example"]"#,
            audience,
        ),
        ("aud", r#""""#, audience),
        ("aud", r#""*""#, audience),
        ("aud", r#""a b""#, audience),
        ("client_id", r#""curl""#, agent),
        ("jti", "1", id),
        ("jti", r#""AAAAAAAAAAAAAAAAAAAAA""#, id),
        ("jti", r#""AAAAAAAAAAAAAAAAAAAAAB""#, id),
        ("jti", r#""AAAAAAAAAAAAAAAAAAAAAA==""#, id),
        ("jti", r#""f47ac10b-58cc-4372-a567-0e02b2c3d479""#, id),
        ("scope", r#""""#, scope),
        ("scope", r#""a  b""#, scope),
        ("scope", r#""a ""#, scope),
        ("scope", r#""a\tb""#, scope),
        ("scope", r#""files:*""#, scope),
        ("scope", r#"["a"]"#, scope),
    ] {
        let token = with_claims(&[(name, value)]);
        refused(&format!("{name} {value}"), &token, claim(name, what));
    }
}

#[test]
fn numeric_claims_must_be_unsigned_integers() {
    for (name, value) in [
        ("iat", r#""1001""#),
        ("iat", "1001.0"),
        ("iat", "-1"),
        ("iat", "-0"),
        ("exp", "1.301e3"),
        ("exp", "1301.5"),
        ("exp", "18446744073709551616"),
        ("exp", "null"),
        ("exp", "true"),
        ("exp", "[1301]"),
        ("rev", r#""7""#),
        ("rev", "7.0"),
        ("rev", "-7"),
    ] {
        let error = claim(name, "an integer from 0 to 2^64-1");
        let token = with_claims(&[(name, value)]);
        refused(&format!("{name} {value}"), &token, error);
    }
}

#[test]
fn list_claims_with_wrong_types_are_refused() {
    let owners = "a list of owner names";
    let sets = "a list of grant set names";
    let ids = "a list of token ids";
    for (name, value, what) in [
        ("own", r#""team""#, owners),
        ("own", r#"["team",1]"#, owners),
        ("own", r#"[""]"#, owners),
        ("own", "{}", owners),
        ("set", r#"["a/b"]"#, sets),
        ("set", "null", sets),
        ("anc", r#"["AAAA"]"#, ids),
        ("anc", r#"[["AAAAAAAAAAAAAAAAAAAAAA"]]"#, ids),
    ] {
        let token = with_claims(&[(name, value)]);
        refused(&format!("{name} {value}"), &token, claim(name, what));
    }
}

#[test]
fn oversized_list_claims_are_refused() {
    let nine = |element: &str| format!("[{}]", [element; 9].join(","));
    for (name, value) in [
        ("own", nine(r#""team""#)),
        ("set", nine(r#""set""#)),
        ("anc", nine(r#""AAAAAAAAAAAAAAAAAAAAAA""#)),
        ("act", nested_actors(9)),
    ] {
        refused(name, &with_claims(&[(name, &value)]), too_many(name));
    }
    let scopes: Vec<String> = (0..65).map(|at| format!("s{at}")).collect();
    let value = format!(r#""{}""#, scopes.join(" "));
    let error = claim("scope", "1 to 64 scopes separated by single spaces");
    refused("scope", &with_claims(&[("scope", &value)]), error);
}

#[test]
fn malformed_act_and_cnf_claims_are_refused() {
    let agent = claim("act.sub", "a SPIFFE ID with a path");
    let thumbprint = claim("cnf.x5t#S256", "a base64url SHA-256");
    for (name, value, error) in [
        ("act", "null", claim("act", "an object")),
        ("act", r#""spiffe://td/b""#, claim("act", "an object")),
        ("act", "[]", claim("act", "an object")),
        ("act", "{}", missing("act.sub")),
        (
            "act",
            r#"{"act":{"sub":"spiffe://td/b"}}"#,
            missing("act.sub"),
        ),
        ("act", r#"{"sub":"b"}"#, agent),
        ("act", r#"{"sub":["spiffe://td/b"]}"#, agent),
        (
            "act",
            r#"{"sub":"spiffe://td/b","iss":"https://other"}"#,
            Malformed::Actor,
        ),
        (
            "act",
            r#"{"sub":"spiffe://td/b","act":1}"#,
            claim("act", "an object"),
        ),
        (
            "act",
            r#"{"sub":"spiffe://td/b","act":null}"#,
            claim("act", "an object"),
        ),
        ("act", r#"{"sub":"spiffe://td/b"}"#, Malformed::Client),
        ("cnf", "null", claim("cnf", "an object")),
        ("cnf", r#""AA""#, claim("cnf", "an object")),
        ("cnf", "{}", Malformed::Confirmation),
        (
            "cnf",
            r#"{"jkt":"AA"}"#,
            claim("cnf.jkt", "a base64url SHA-256"),
        ),
        ("cnf", r#"{"jwk":{}}"#, Malformed::Confirmation),
        ("cnf", r#"{"x5t":"AA"}"#, Malformed::Confirmation),
        ("cnf", r#"{"x5t#S256":"AA"}"#, thumbprint),
        ("cnf", r#"{"x5t#S256":1}"#, thumbprint),
    ] {
        refused(
            &format!("{name} {value}"),
            &with_claims(&[(name, value)]),
            error,
        );
    }
    let two = format!(r#"{{"x5t#S256":"{KID}","jkt":"{KID}"}}"#);
    refused(
        "two ways of binding",
        &with_claims(&[("cnf", &two)]),
        Malformed::Confirmation,
    );
}

#[test]
fn contradictory_claims_are_refused() {
    for (name, claims, error) in [
        (
            "expires when issued",
            &[("exp", "1001")][..],
            Malformed::Lifetime,
        ),
        ("expires before", &[("exp", "0")], Malformed::Lifetime),
        (
            "asked for by another",
            &[("client_id", r#""spiffe://td/b""#)],
            Malformed::Client,
        ),
        (
            "asked for by an inner actor",
            &[
                ("client_id", r#""spiffe://td/c""#),
                (
                    "act",
                    r#"{"sub":"spiffe://td/b","act":{"sub":"spiffe://td/c"}}"#,
                ),
            ],
            Malformed::Client,
        ),
        ("not yet", &[("nbf", "1200")], Malformed::NotBefore),
    ] {
        refused(name, &with_claims(claims), error);
    }
}

/// An unknown member could restrict the token further, so it must not be ignored.
#[test]
fn unknown_or_malformed_restrictions_are_refused() {
    let details = |text: &str| format!("[{{\"type\":\"tool_call\",\"tool\":\"x\"{text}}}]");
    let what = |what| claim("authorization_details", what);
    for (value, error) in [
        ("[]".to_owned(), what("a non-empty list")),
        ("{}".to_owned(), what("a list")),
        (
            details(r#","privileges":["x"]"#),
            what("a tool call permission"),
        ),
        (
            r#"[{"type":"payment","tool":"x"}]"#.to_owned(),
            what("of type tool_call"),
        ),
        (
            details(r#","arguments":{"a":{"pattern":".*"}}"#),
            what("one_of, or minimum and maximum"),
        ),
        (
            details(r#","arguments":{"a":{"minimum":2,"maximum":1}}"#),
            Malformed::Restrictions,
        ),
        (
            details(r#","arguments":{"a":{"one_of":[]}}"#),
            Malformed::Restrictions,
        ),
    ] {
        let claims = with_claims(&[("authorization_details", &value)]);
        refused(&value, &claims, error);
    }
    for (name, value, error) in [
        (
            "may_act",
            r#"{"sub":"x"}"#,
            claim("act.sub", "a SPIFFE ID with a path"),
        ),
        (
            "may_act",
            r#"{"sub":"spiffe://td/b","act":{"sub":"spiffe://td/c"}}"#,
            claim("may_act", "one agent"),
        ),
        ("depth", "256", claim("depth", "a small number")),
        ("depth", "-1", claim("depth", "an integer from 0 to 2^64-1")),
        (
            "request",
            r#"{"method":"GET","target":"x","sha256":"AA"}"#,
            missing("request"),
        ),
    ] {
        refused(
            &format!("{name} {value}"),
            &with_claims(&[(name, value)]),
            error,
        );
    }
    // A `request` claim is refused in a token whose `typ` is that of an access token.
    let request = format!(r#"{{"method":"GET","target":"x","sha256":"{KID}"}}"#);
    refused(
        "request",
        &with_claims(&[("request", &request)]),
        Malformed::Kind,
    );
}
