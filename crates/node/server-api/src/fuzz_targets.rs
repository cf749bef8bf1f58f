//! Fuzz targets for the parsers of API requests (see `chancery-fuzzing`).

use std::time::Duration;

use chancery_authority::AgentRecord;
use chancery_credential::Revision;
use chancery_server_replica::{
    command,
    feed::{polling::Since, watch},
    parse,
};
use chancery_wire::v1;
use prost::Message;
use tonic::Status;
use tonic_types::StatusExt;

use crate::{
    registry::{agent_messages, principals},
    revocation::facts::{StatedFacts, encoded_facts},
};

/// Fuzzes the parser of OAuth form bodies, and checks that it keeps every non-empty parameter.
pub fn oauth_form(input: &[u8]) -> bool {
    let Some(mut form) = crate::oauth::form_of(input) else {
        return false;
    };
    // A parameter with an empty value counts as missing.
    for (name, value) in form_urlencoded::parse(input).filter(|(_, value)| !value.is_empty()) {
        assert_eq!(form.take(&name), Some(value.into_owned()));
    }
    true
}

/// Fuzzes the `authorization_details` parser: accepted input must yield at least one valid tool
/// restriction.
pub fn authorization_details(input: &[u8]) -> bool {
    let parsed = std::str::from_utf8(input).map(crate::oauth::authorization_details::parse);
    let Ok(Ok(tool_calls)) = parsed else {
        return false;
    };
    assert!(!tool_calls.is_empty() && tool_calls.iter().all(|calls| calls.is_sound()));
    true
}

/// Fuzzes the parser of OAuth client assertions. Signatures are not verified.
pub fn client_assertion(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    crate::oauth::is_assertion(text)
}

/// Decodes a protobuf message and parses it with `understand`. Asserts that a refusal has a reason,
/// a message and a remedy.
fn read<M: Message + Default, T>(
    input: &[u8],
    understand: impl FnOnce(M) -> Result<T, Status>,
) -> Option<T> {
    match understand(M::decode(input).ok()?) {
        Ok(understood) => Some(understood),
        Err(refused) => {
            let details = refused.get_error_details();
            assert!(
                details
                    .error_info()
                    .is_some_and(|info| !info.reason.is_empty())
            );
            assert!(
                details
                    .localized_message()
                    .is_some_and(|remedy| !remedy.message.is_empty())
            );
            assert!(!refused.message().is_empty());
            None
        }
    }
}

/// Fuzzes the parser of `AgentSpec` messages, and checks that accepted ones round-trip.
pub fn agent_spec(input: &[u8]) -> bool {
    let Some(spec) = read(input, |message| {
        agent_messages::spec("agent", Some(message))
    }) else {
        return false;
    };
    let at = Revision(1);
    let record = AgentRecord {
        spec: spec.clone(),
        registered_at: at,
        changed_at: at,
        templates: Box::default(),
    };
    let shown = agent_messages::agent(&record, &[]);
    let again = agent_messages::spec("agent", shown.spec).unwrap();
    assert_eq!(again, spec, "what is shown can be sent back whole");
    true
}

/// Fuzzes the parser of `Subject` messages, and checks that accepted ones round-trip.
pub fn subject_message(input: &[u8]) -> bool {
    let Some(subject) = read(input, |message| parse::subject(Some(message))) else {
        return false;
    };
    let again = parse::subject(Some(watch::wire_subject(&subject))).unwrap();
    assert_eq!(again, subject);
    true
}

/// Fuzzes the parser of `TokenFacts` messages, and checks that it preserves their IDs and owners.
/// Whatever the direct decoder accepts must equal the result of parsing the message.
pub fn token_facts(input: &[u8]) -> bool {
    let mut message = v1::TokenFacts::default();
    let facts = read(input, |read: v1::TokenFacts| {
        message = read;
        StatedFacts::parse(&message)
    });
    if let Some(decoded) = StatedFacts::decode(input) {
        assert_eq!(Some(decoded.copied()), facts);
    }
    if let Some(encoded) = encoded_facts(input)
        && let Ok(inner) = v1::TokenFacts::decode(encoded)
    {
        let whole = v1::Credential::decode(input).unwrap().credential;
        assert_eq!(whole, Some(v1::credential::Credential::Facts(inner)));
    }
    let Some(facts) = facts else {
        return false;
    };
    let facts = facts.facts();
    let agents = std::iter::once(facts.subject).chain(facts.actors);
    assert!(
        agents
            .map(ToString::to_string)
            .eq(message.agents.iter().cloned())
    );
    assert_eq!(facts.token_id.to_string(), message.token_id);
    assert_eq!(facts.key_id.to_string(), message.key_id);
    let texts = |list: &[String]| list.to_vec();
    let owners: Vec<String> = facts.owners.iter().map(ToString::to_string).collect();
    assert_eq!(owners, texts(&message.owners));
    let ancestors: Vec<String> = facts.ancestors.iter().map(ToString::to_string).collect();
    assert_eq!(ancestors, texts(&message.ancestors));
    true
}

/// Fuzzes the parsing of a `CommandMeta` message's request ID and timeout.
pub fn command_meta(input: &[u8]) -> bool {
    let read = read(input, |meta: v1::CommandMeta| {
        let wait = command::wait_at_most(&meta)?;
        let wire = parse::required("meta.request_id", meta.request_id.clone())?;
        let request = command::request_id(&wire, u64::MAX)?;
        Ok((wait, wire, request))
    });
    let Some((wait, wire, request)) = read else {
        return false;
    };
    assert!(wait <= Duration::from_secs(60));
    assert_eq!(request.random.to_vec(), wire.random);
    assert_eq!(request.time_ms, wire.time_ms);
    true
}

/// Fuzzes the parser of operator roles, and checks that accepted roles round-trip.
pub fn roles(input: &[u8]) -> bool {
    let roles = read(input, |message: v1::Operator| {
        principals::roles(&message.roles)
    });
    let Some(roles) = roles else {
        return false;
    };
    let wire: Vec<i32> = roles
        .iter()
        .map(|role| principals::wire_role(role).into())
        .collect();
    assert_eq!(principals::roles(&wire).unwrap(), roles);
    true
}

/// Fuzzes the parser of revocation polling cursors, and checks that accepted ones round-trip.
pub fn poll_place(input: &[u8]) -> bool {
    let text = std::str::from_utf8(input);
    let Ok(Ok(since)) = text.map(str::parse::<Since>) else {
        return false;
    };
    let written = since.to_string();
    assert_eq!(written.parse(), Ok(since), "{written}");
    true
}

/// Fuzzes the parser of the query string of `GET /v1/revocations`.
pub fn polling_query(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(since) = crate::revocation::polling::since(text) else {
        return false;
    };
    assert!(text.is_empty() || text == format!("since={since}"));
    true
}

/// Fuzzes the parser of DER-encoded public keys (`SubjectPublicKeyInfo`).
pub fn spki(input: &[u8]) -> bool {
    let Ok(thumbprint) = parse::public_key(input) else {
        return false;
    };
    let named = parse::public_keys("keys", &[input.to_vec()]).unwrap();
    assert_eq!(named, [thumbprint]);
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! {
        authorization_details, client_assertion, oauth_form, agent_spec,
        subject_message,
        token_facts,
        command_meta,
        roles,
        poll_place,
        polling_query,
        spki,
    }
}

#[cfg(test)]
mod corpus {
    use chancery_fuzzing::keep;

    use super::*;

    const AGENT: &str = "spiffe://example.org/billing";
    const TOKEN: &str = "AAAAAQAAAAAAAAAAAAAAAA";
    const KEY: &str = "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k";

    fn spki() -> Vec<u8> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        rcgen::PublicKeyData::subject_public_key_info(&key)
    }

    fn agent() -> v1::AgentSpec {
        v1::AgentSpec {
            id: AGENT.to_owned(),
            owners: vec!["payments".to_owned()],
            public_keys: vec![spki()],
            grants: vec![v1::Grant {
                audience: "https://ledger.example/*".to_owned(),
                scopes: vec!["ledger:*".to_owned(), "health".to_owned()],
                max_ttl_seconds: 60,
                bearer: true,
                ..v1::Grant::default()
            }],
            grant_sets: vec!["readers".to_owned()],
            limits: Some(v1::Limits {
                rate: 7,
                people_only: None,
                any_tenant: None,
            }),
            expires_at: 2_000_000_000,
            description: "Pays bills".to_owned(),
            ..v1::AgentSpec::default()
        }
    }

    #[test]
    fn every_message_is_in_the_corpus() {
        use v1::subject::Subject;
        let message = |target: &str, name: &str, bytes: Vec<u8>| keep(target, name, &bytes);
        message("agent_spec", "ok-whole", agent().encode_to_vec());
        let nobody = v1::AgentSpec {
            id: "billing".to_owned(),
            ..agent()
        };
        message("agent_spec", "bad-id", nobody.encode_to_vec());
        for (name, subject) in [
            ("ok-agent", Subject::Agent(AGENT.to_owned())),
            ("ok-owner", Subject::Owner("payments".to_owned())),
            ("ok-grant-set", Subject::GrantSet("readers".to_owned())),
            ("ok-everything", Subject::Everything(true)),
            ("bad-nothing", Subject::Everything(false)),
        ] {
            let subject = v1::Subject {
                subject: Some(subject),
            };
            message("subject_message", name, subject.encode_to_vec());
        }
        let facts = v1::TokenFacts {
            token_id: TOKEN.to_owned(),
            revision: 7,
            agents: vec![AGENT.to_owned(), format!("{AGENT}/helper")],
            owners: vec!["payments".to_owned()],
            grant_sets: vec!["readers".to_owned()],
            ancestors: vec![TOKEN.to_owned()],
            issued_at: 1,
            expires_at: 2,
            key_id: KEY.to_owned(),
        };
        message("token_facts", "ok-whole", facts.encode_to_vec());
        let of_nobody = v1::TokenFacts {
            agents: Vec::new(),
            ..facts
        };
        message("token_facts", "bad-of-nobody", of_nobody.encode_to_vec());
        let meta = v1::CommandMeta {
            request_id: Some(v1::RequestId {
                time_ms: 1,
                random: vec![9; 16],
            }),
            reason: "a test".to_owned(),
            wait_at_most: Some(prost_types::Duration {
                seconds: 5,
                nanos: 1,
            }),
            ..v1::CommandMeta::default()
        };
        message("command_meta", "ok-whole", meta.encode_to_vec());
        let backwards = v1::CommandMeta {
            wait_at_most: Some(prost_types::Duration {
                seconds: -5,
                nanos: 1,
            }),
            ..meta
        };
        message("command_meta", "bad-wait", backwards.encode_to_vec());
        let operator = v1::Operator {
            roles: vec![v1::Role::Keeper.into(), v1::Role::Auditor.into()],
            ..v1::Operator::default()
        };
        message("roles", "ok-two", operator.encode_to_vec());
        keep("spki", "ok-p256", &spki());
    }
}
