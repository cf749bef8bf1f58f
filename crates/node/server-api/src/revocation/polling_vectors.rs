//! Generates the test vectors for services that validate tokens themselves. Each vector's result is
//! stated here, and must be what `validate` decides.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_credential::{
    CertificateThumbprint, ClusterId, EpochNumber, NodeNumber, P256PublicKey, PublicSigningKeys,
    Revision, SigningKey, SigningKeyNumber, Subject, TokenId,
};
use chancery_revocation::{
    BootTime, Change, Delta, Expectations, Limits, Now, Possession, Verdict, View, validate,
};
use ed25519_dalek::Signer as _;
use serde_json::{Value, json};

use super::polling::ChangeJson;

const ISSUER: &str = "https://chancery.example.org";
const AUDIENCE: &str = "https://ledger.example/v1";
const BILLING: &str = "spiffe://example.org/billing";
const PLANNER: &str = "spiffe://example.org/planner";
const NOW: u64 = 1_800_000_000;
const REVISION: u64 = 20;
const LIMITS: Limits = Limits {
    leeway: 2,
    ttl_cap: 900,
};
const MAX_AGE_MS: u64 = 5_000;

/// ES256 signatures are random, so this key and its token were made once.
const P256_KEY: &str = "040872f0c75d009bc252af9e1f1c1ddfc3213fd4225d50aec761cdd397357681552edab41754e64949ae526e4b49\
    77e8fd25a0095f3177fe129ae73a0764f3ab12";
const ES256_TOKEN: &str = "eyJhbGciOiJFUzI1NiIsInR5cCI6ImF0K2p3dCIsImtpZCI6ImRkOTZZYVJ6aTJtTWVrV1BJV0s0TGx3Q3JnTzRidUM2\
    WGlXSURYWnNfUnMifQ.eyJpc3MiOiJodHRwczovL2NoYW5jZXJ5LmV4YW1wbGUub3JnIiwic3ViIjoic3BpZmZlOi8vZ\
    XhhbXBsZS5vcmcvYmlsbGluZyIsImF1ZCI6Imh0dHBzOi8vbGVkZ2VyLmV4YW1wbGUvdjEiLCJjbGllbnRfaWQiOiJzc\
    GlmZmU6Ly9leGFtcGxlLm9yZy9iaWxsaW5nIiwiaWF0IjoxNzk5OTk5OTkwLCJleHAiOjE4MDAwMDAyOTAsImp0aSI6I\
    kFBQUFBUUVCQVFFQkFRRUJBUUVCQVEiLCJzY29wZSI6ImxlZGdlcjpyZWFkIiwicmV2IjoxMCwib3duIjpbInBheW1lb\
    nRzIl19.5uS-WvnGv9FAQkVPBoqvU3HpE0J-_q1347r4uw2A0JBagqDhnlg2IJ39Br7oaCj1tGa64mFFgNEup8pg7P3n\
    3A";

fn key(issuer: u8) -> SigningKey {
    SigningKey::from_seed(&[issuer; 32])
}

fn token_id(issuer: u32) -> TokenId {
    TokenId::new(SigningKeyNumber(issuer), [1; 12])
}

fn certificate(name: &str) -> CertificateThumbprint {
    CertificateThumbprint::of_certificate(name.as_bytes())
}

fn opened(issuer: u8, opened_at: u64) -> Change {
    let p256 = P256PublicKey::parse(&hex::decode(P256_KEY).unwrap()).unwrap();
    Change::SigningKeyOpened {
        number: SigningKeyNumber(issuer.into()),
        node: NodeNumber(issuer.into()),
        epoch: EpochNumber(1),
        opened_at: Revision(opened_at),
        keys: Box::new(PublicSigningKeys {
            ed25519: key(issuer).public(),
            p256: (issuer == 1).then_some(p256),
        }),
    }
}

/// The changes that come before those of each vector.
fn common_changes() -> Vec<Change> {
    let expired = Change::SigningKeyExpired(SigningKeyNumber(3));
    vec![
        opened(1, 5),
        opened(2, 6),
        expired,
        opened(4, 15),
        Change::GcHorizon(Revision(4)),
        Change::Time(NOW - 60),
    ]
}

/// One test vector: a token's header and claims, and the state and time at which it is validated.
#[derive(Clone)]
struct Case {
    header: Value,
    claims: Value,
    signer: u8,
    token: Option<String>,
    changes: Vec<Change>,
    certificate: Option<CertificateThumbprint>,
    now: u64,
    view_age_ms: u64,
}

impl Case {
    fn valid() -> Self {
        Self {
            header: json!({ "alg": "EdDSA", "typ": "at+jwt", "kid": key(1).public().key_id().to_string() }),
            claims: json!({
                "iss": ISSUER, "sub": BILLING, "aud": AUDIENCE, "client_id": BILLING,
                "iat": NOW - 10, "exp": NOW + 290, "jti": token_id(1).to_string(),
                "scope": "ledger:read", "rev": 10, "own": ["payments"],
            }),
            signer: 1,
            token: None,
            changes: Vec::new(),
            certificate: None,
            now: NOW,
            view_age_ms: 100,
        }
    }

    fn header(mut self, name: &str, value: &str) -> Self {
        self.header[name] = value.into();
        self
    }

    fn claim(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.claims[name] = value.into();
        self
    }

    fn without(mut self, claim: &str) -> Self {
        self.claims.as_object_mut().unwrap().remove(claim);
        self
    }

    fn issued_by(self, issuer: u8) -> Self {
        let it = self.header("kid", &key(issuer).public().key_id().to_string());
        Self {
            signer: issuer,
            ..it.claim("jti", token_id(issuer.into()).to_string())
        }
    }

    fn parent(self, issuer: u32) -> Self {
        self.claim("anc", [token_id(issuer).to_string()])
    }

    fn after(mut self, change: Change) -> Self {
        self.changes.push(change);
        self
    }

    fn watermark(self, subject: Subject, revision: u64) -> Self {
        self.after(Change::Watermark {
            subject,
            revision: Revision(revision),
        })
    }

    fn token(&self) -> String {
        let encoded = |part: &Value| URL_SAFE_NO_PAD.encode(sorted(part).to_string());
        let input = format!("{}.{}", encoded(&self.header), encoded(&self.claims));
        // Our own keys sign only well-formed tokens.
        let signer = ed25519_dalek::SigningKey::from_bytes(&[self.signer; 32]);
        let signature = URL_SAFE_NO_PAD.encode(signer.sign(input.as_bytes()).to_bytes());
        self.token.clone().unwrap_or(format!("{input}.{signature}"))
    }

    fn result(&self) -> &'static str {
        let view = View::new(ClusterId {
            generation: 1,
            random: 1,
        });
        let changes = [common_changes(), self.changes.clone()].concat();
        view.apply(&Delta {
            previous: Revision(0),
            revision: Revision(REVISION),
            changes,
        })
        .unwrap();
        let polled = BootTime(100_000_000_000);
        view.prove_fresh(polled, Duration::from_millis(MAX_AGE_MS));
        let now = Now {
            wall: self.now,
            boot: polled.plus(Duration::from_millis(self.view_age_ms)),
        };
        let expected = Expectations {
            issuer: ISSUER.to_owned(),
            audience: AUDIENCE.parse().ok(),
            limits: LIMITS,
        };
        let proof = Possession {
            certificate: self.certificate,
            ..Possession::default()
        };
        match validate(&self.token(), &expected, proof, &view, &now) {
            Verdict::Valid(..) => "VALID",
            Verdict::Refused(reason) => reason.code(),
            Verdict::Behind(_) => "BEHIND",
            _ => "STALE",
        }
    }
}

/// Sorts the members of all JSON objects, so that the output does not depend on `serde_json`'s
/// features.
fn sorted(value: &Value) -> Value {
    let mut value = value.clone();
    value.sort_all_objects();
    value
}

#[rustfmt::skip]
fn cases() -> Vec<(&'static str, &'static str, Case)> {
    let it = Case::valid;
    let agent = |id: &str| Subject::Agent(id.parse().unwrap());
    let owner = |name: &str| Subject::Owner(name.parse().unwrap());
    let set = |name: &str| Subject::GrantSet(name.parse().unwrap());
    let retired = |at| Change::SigningKeyRetired { number: SigningKeyNumber(1), retired_at: Revision(at) };
    let instance = chancery_credential::InstanceNumber(7).set_name();
    let bound = || it().claim("cnf", json!({ "x5t#S256": certificate("billing").to_string() }));
    let chain = json!({ "sub": BILLING, "act": { "sub": "spiffe://example.org/broker" } });
    let delegated = || it().claim("sub", PLANNER).claim("act", chain.clone()).claim("own", ["payments", "travel"]).parent(2);
    let request = json!({ "method": "POST", "target": "/pay", "sha256": certificate("body").to_string() });
    let (head, _) = ES256_TOKEN.rsplit_once('.').unwrap();
    vec![
        ("an EdDSA token", "VALID", it()),
        ("an ES256 token", "VALID", Case { token: Some(ES256_TOKEN.to_owned()), ..it() }),
        ("alg is written Ed25519", "VALID", it().header("alg", "Ed25519")),
        ("a delegated token", "VALID", delegated()),
        ("not a JWT", "MALFORMED", Case { token: Some("a.b".to_owned()), ..it() }),
        ("alg is none", "MALFORMED", it().header("alg", "none")),
        ("an extra header member", "MALFORMED", it().header("jku", "https://keys.example")),
        ("no rev", "MALFORMED", it().without("rev")),
        ("no owner", "MALFORMED", it().without("own")),
        ("nbf is present", "MALFORMED", it().claim("nbf", NOW - 10)),
        ("two audiences", "MALFORMED", it().claim("aud", [AUDIENCE, "https://mail.example"])),
        ("client_id is not the outermost actor", "MALFORMED", delegated().claim("client_id", PLANNER)),
        ("the audience is a list of one", "MALFORMED", it().claim("aud", [AUDIENCE])),
        ("scope is not a string", "MALFORMED", it().claim("scope", ["ledger:read"])),
        ("cnf is empty", "MALFORMED", it().claim("cnf", json!({}))),
        ("cnf names a certificate and a key", "MALFORMED", it().claim("cnf", json!({ "x5t#S256": certificate("a").to_string(), "jkt": certificate("b").to_string() }))),
        ("exp is not after iat", "MALFORMED", it().claim("exp", NOW - 10)),
        ("another cluster's issuer URL", "WRONG_ISSUER", it().claim("iss", format!("{ISSUER}/"))),
        ("another audience", "WRONG_AUDIENCE", it().claim("aud", "https://ledger.example/v2")),
        ("a JWT-SVID", "OTHER_KIND", it().header("typ", "JWT").without("scope")),
        ("a transaction token", "FOR_ONE_REQUEST", it().header("typ", "transaction+jwt").claim("request", request)),
        ("bound to the client's certificate", "VALID", Case { certificate: Some(certificate("billing")), ..bound() }),
        ("bound, and the client has no certificate", "PROOF_MISSING", bound()),
        ("bound to another certificate", "PROOF_MISMATCH", Case { certificate: Some(certificate("other")), ..bound() }),
        ("bound to a DPoP key, without a proof", "KEY_PROOF_MISSING", it().claim("cnf", json!({ "jkt": key(8).public().key_id().to_string() }))),
        ("the signing key has expired", "ISSUER_EXPIRED", it().issued_by(3)),
        ("the signing key is revoked", "ISSUER_REVOKED", it().after(Change::SigningKeyRevoked(SigningKeyNumber(1)))),
        ("kid belongs to another issuer than jti", "WRONG_TOKEN_ID", it().claim("jti", token_id(2).to_string())),
        ("kid is known, and the issuer in jti is not", "WRONG_TOKEN_ID", it().claim("jti", token_id(9).to_string())),
        ("signed with another key", "BAD_SIGNATURE", Case { signer: 2, ..it() }),
        ("a wrong ES256 signature", "BAD_SIGNATURE", Case { token: Some(format!("{head}.{}", URL_SAFE_NO_PAD.encode([1; 64]))), ..it() }),
        ("alg is not the key's algorithm", "BAD_SIGNATURE", it().header("alg", "ES256")),
        ("rev equals opened_at", "VALID", it().claim("rev", 5)),
        ("rev is below opened_at", "BEFORE_ISSUER", it().claim("rev", 4)),
        ("rev equals retired_at", "VALID", it().after(retired(10))),
        ("rev is above retired_at", "AFTER_RETIREMENT", it().after(retired(9))),
        ("the token is revoked", "TOKEN_REVOKED", it().after(Change::TokenRevoked(token_id(1)))),
        ("the lifetime equals the cap", "VALID", it().claim("exp", NOW + 890)),
        ("the lifetime exceeds the cap", "LIFETIME_EXCEEDS_CAP", it().claim("exp", NOW + 891)),
        ("rev equals the agent's watermark", "VALID", it().watermark(agent(BILLING), 10)),
        ("another agent is suspended", "VALID", it().watermark(agent(PLANNER), 11)),
        ("a grant set with the owner's name is suspended", "VALID", it().watermark(set("payments"), 11)),
        ("the agent is suspended", "AGENT_REVOKED", it().watermark(agent(BILLING), 11)),
        ("a lower watermark follows a higher one", "AGENT_REVOKED", it().watermark(agent(BILLING), 11).watermark(agent(BILLING), 9)),
        ("the subject of a delegated token is suspended", "AGENT_REVOKED", delegated().watermark(agent(PLANNER), 11)),
        ("an earlier actor is suspended", "AGENT_REVOKED", delegated().watermark(agent("spiffe://example.org/broker"), 11)),
        ("the second owner is suspended", "OWNER_REVOKED", delegated().watermark(owner("travel"), 11)),
        ("a grant set is suspended", "GRANT_SET_REVOKED", it().claim("set", ["readers"]).watermark(set("readers"), 11)),
        ("the instance is suspended", "GRANT_SET_REVOKED", it().claim("set", [instance.as_str()]).watermark(Subject::GrantSet(instance.clone()), 11)),
        ("everything is suspended", "EVERYTHING_REVOKED", it().watermark(Subject::Everything, 11)),
        ("a parent token is revoked", "ANCESTOR_REVOKED", delegated().after(Change::TokenRevoked(token_id(2)))),
        ("a parent's signing key is revoked", "ANCESTOR_ISSUER_REVOKED", delegated().after(Change::SigningKeyRevoked(SigningKeyNumber(2)))),
        ("a parent's signing key has expired", "ANCESTOR_ISSUER_EXPIRED", delegated().parent(3)),
        ("a parent's signing key was opened after rev", "ANCESTOR_ISSUER_NOT_OPEN", delegated().parent(4)),
        ("a parent's signing key is unknown", "ANCESTOR_ISSUER_NOT_OPEN", delegated().parent(9)),
        ("a parent's signing key may be newer than the view", "BEHIND", delegated().parent(9).claim("rev", REVISION + 1)),
        ("rev equals floor", "VALID", it().after(Change::GcHorizon(Revision(10)))),
        ("rev is below floor", "BELOW_FLOOR", it().after(Change::GcHorizon(Revision(11)))),
        ("iat is ahead by the leeway", "VALID", it().claim("iat", NOW + 2)),
        ("iat is further ahead", "NOT_YET_VALID", it().claim("iat", NOW + 3)),
        ("one second before exp", "VALID", Case { now: NOW + 289, ..it() }),
        ("at exp", "EXPIRED", Case { now: NOW + 290, ..it() }),
        ("expired by the cluster's clock", "EXPIRED", it().after(Change::Time(NOW + 290))),
        ("rev equals the view's revision", "VALID", it().claim("rev", REVISION)),
        ("rev is above the view's revision", "BEHIND", it().claim("rev", REVISION + 1)),
        ("the signing key is unknown", "BEHIND", it().issued_by(9)),
        ("the view is almost at its maximum age", "VALID", Case { view_age_ms: MAX_AGE_MS - 1, ..it() }),
        ("the view has reached its maximum age", "STALE", Case { view_age_ms: MAX_AGE_MS, ..it() }),
        ("a stale view still rejects", "AGENT_REVOKED", Case { view_age_ms: MAX_AGE_MS, ..it().watermark(agent(BILLING), 11) }),
    ]
}

#[test]
fn the_reference_is_current() {
    let as_json =
        |changes: &[Change]| json!(changes.iter().map(ChangeJson::of).collect::<Vec<_>>());
    let vectors = cases().into_iter().map(|(name, result, case)| {
        assert_eq!(case.result(), result, "{name}");
        let vector = json!({
            "name": name, "result": result, "token": case.token(), "changes": as_json(&case.changes),
            "now": case.now, "view_age_ms": case.view_age_ms,
            "certificate_sha256": case.certificate.map(|it| it.to_string()),
        });
        format!("    {}", sorted(&vector))
    });
    let vectors = vectors.collect::<Vec<_>>().join(",\n");
    let settings = json!({
        "issuer": ISSUER, "audience": AUDIENCE, "leeway_s": LIMITS.leeway,
        "ttl_cap_s": LIMITS.ttl_cap, "max_age_ms": MAX_AGE_MS,
    });
    let (settings, changes) = (sorted(&settings), sorted(&as_json(&common_changes())));
    let file = format!(
        "{{\n  \"settings\": {settings},\n  \"revision\": {REVISION},\n  \"changes\": {changes},\n  \
         \"vectors\": [\n{vectors}\n  ]\n}}\n"
    );
    chancery_testing::assert_generated_file("docs/reference/validation-vectors.json", &file);
}
