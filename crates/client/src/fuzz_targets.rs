//! Fuzz targets for the SDK's parsers (see `chancery-fuzzing`). Other API messages are typed
//! protobuf, which the SDK does not parse further.

use chancery_credential::{ClusterId, Revision};
use chancery_revocation::{Change, View};
use chancery_wire::v1;
use prost::Message;
use tonic::{Code, Status};

use crate::{
    Enrolment, Identity, PlatformAccess, Refusal, protect::Bearer, verifier::decode_changes,
};

/// Fuzzes the decoding of a refusal's untrusted details (`grpc-status-details-bin`). Returns
/// whether they contain a reason code.
pub fn refusal(input: &[u8]) -> bool {
    let details = input.to_vec().into();
    let status = Status::with_details(Code::PermissionDenied, "a message", details);
    let refusal = Refusal::of(&status);
    assert_eq!(refusal.code, Code::PermissionDenied);
    let shown = refusal.to_string();
    assert!(shown.starts_with("a message"));
    assert!(shown.contains(&refusal.reason) && shown.ends_with(&refusal.remedy));
    !refusal.reason.is_empty()
}

/// Fuzzes parsing an identity from a PEM private key: an accepted one must round-trip.
pub fn identity(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(identity) = Identity::from_pem(text, None) else {
        return false;
    };
    let (key, certificate) = (identity.private_key_pem(), identity.certificate_pem());
    let again = Identity::from_pem(&key, Some(&certificate)).unwrap();
    assert_eq!(again.public_key(), identity.public_key());
    assert_eq!(
        again.certificate_thumbprint(),
        identity.certificate_thumbprint()
    );
    true
}

/// Fuzzes decoding a revocation feed's `ViewDelta` and applying it to a view.
pub fn told_changes(input: &[u8]) -> bool {
    let Ok(delta) = v1::ViewDelta::decode(input) else {
        return false;
    };
    let sent = delta.changes.len();
    let Ok(changes) = decode_changes(delta.changes) else {
        return false;
    };
    assert_eq!(changes.len(), sent, "none is skipped");
    let view = View::new(ClusterId {
        generation: 1,
        random: 1,
    });
    view.publish_changes(Revision(1), &changes);
    for change in changes {
        match change {
            Change::GcHorizon(floor) => assert!(view.gc_horizon() >= floor),
            Change::Time(seconds) => assert!(view.time() >= seconds),
            _ => {}
        }
    }
    true
}

/// Fuzzes the parser of the `Authorization` header. Returns whether it found a bearer token.
pub fn bearer(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Bearer::Token(token) = Bearer::parse(text) else {
        return false;
    };
    assert!(text.ends_with(token) && !token.is_empty());
    assert!(token.bytes().all(|byte| byte.is_ascii_graphic()));
    true
}

/// Fuzzes the enrolment file parser: an accepted file must round-trip.
pub fn enrolment(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(enrolment) = Enrolment::parse(text) else {
        return false;
    };
    let written = enrolment.text().unwrap();
    assert_eq!(Enrolment::parse(&written).unwrap(), enrolment);
    true
}

/// Fuzzes the parser of workload identity settings: an accepted file must round-trip.
pub fn platform_access(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(access) = PlatformAccess::parse(text) else {
        return false;
    };
    let written = access.text().unwrap();
    assert_eq!(PlatformAccess::parse(&written).unwrap(), access);
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { refusal, identity, told_changes, bearer, enrolment, platform_access }
}

#[cfg(test)]
mod corpus {
    use std::collections::HashMap;

    use chancery_fuzzing::keep;
    use tonic_types::{ErrorDetails, StatusExt};

    use super::*;

    #[test]
    fn the_fuzz_corpus_has_samples_of_the_sdks_input_formats() {
        let mut details = ErrorDetails::new();
        details
            .set_error_info("NO_GRANT", "chancery", HashMap::new())
            .set_localized_message("en", "ask for less")
            .set_retry_info(Some(std::time::Duration::from_secs(1)));
        let whole = Status::with_error_details(Code::NotFound, "a message", details);
        keep("refusal", "ok-whole", whole.details());
        let identity = Identity::generate().unwrap();
        let key = identity.private_key_pem();
        keep("identity", "ok-p256", key.as_bytes());
    }
}
