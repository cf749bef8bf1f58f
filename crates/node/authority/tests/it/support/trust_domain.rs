//! Fixtures for federated trust domains.

use chancery_authority::{BundleProfile, BundleRenewal, Command, TrustBundle, TrustDomainSpec};
use chancery_credential::Revision;

/// A trust domain whose bundle is served with the `https_web` profile.
pub fn trust_domain(name: &str) -> TrustDomainSpec {
    TrustDomainSpec {
        name: name.parse().unwrap(),
        bundle_url: "https://bundles.example/other.json".to_owned(),
        profile: BundleProfile::Web {
            roots: String::new(),
        },
        bundle: None,
    }
}

/// A bundle with one dummy certificate, whose only byte is `number`.
pub fn bundle(number: u8) -> TrustBundle {
    TrustBundle {
        x509_authorities: vec![[number].into()],
        jwt_authorities: String::new(),
    }
}

pub fn renewal(name: &str, put_at: Revision, outcome: Result<TrustBundle, String>) -> Command {
    Command::RenewTrustBundle(BundleRenewal {
        trust_domain: name.parse().unwrap(),
        changed_at: put_at,
        outcome,
    })
}
