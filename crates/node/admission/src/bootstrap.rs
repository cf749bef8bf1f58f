//! The part that only the first node's join bundle has: the settings and the operators with which
//! the cluster is created.

use std::{fmt::Display, str::FromStr};

use chancery_authority::{OperatorSpec, PreviousDurations, Role, Roles, Settings};
use chancery_credential::{KeyThumbprint, PrincipalName};
use chancery_files::{spki_from_pem, spki_pem};
use serde::{Deserialize, Serialize};

use super::error::AdmissionError;

/// The settings and the operators with which a cluster is created, beside its first node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    /// The settings. They are checked against each other here, and again when the cluster is
    /// created.
    pub settings: BootstrapSettings,
    /// The first operators, at least one.
    pub operators: Vec<FirstOperator>,
}

impl Bootstrap {
    /// The settings as they are replicated.
    ///
    /// # Errors
    /// [`AdmissionError::Settings`], with every inequality that does not hold.
    pub fn settings(&self) -> Result<Settings, AdmissionError> {
        self.settings.checked()
    }

    /// The operators as they are replicated. Each has every role.
    #[must_use]
    pub fn operators(&self) -> Vec<OperatorSpec> {
        let spec = |operator: &FirstOperator| OperatorSpec {
            name: operator.name.clone(),
            roles: Roles::of(&Role::ALL),
            keys: operator
                .public_keys
                .iter()
                .map(|spki| KeyThumbprint::of_spki(spki))
                .collect(),
            expires_at: 0,
            owners: Vec::new(),
        };
        self.operators.iter().map(spec).collect()
    }
}

/// An operator of the new cluster, with every role and no expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstOperator {
    /// The name of the operator.
    pub name: PrincipalName,
    /// `SubjectPublicKeyInfo` of each key, DER. 1 to 8.
    pub public_keys: Vec<Vec<u8>>,
}

macro_rules! define {
    ($($(#[$doc:meta])+ $name:ident = $_default:literal,)+) => {
        /// The settings in the join bundle file. Their names include the units, and none has a
        /// default.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct BootstrapSettings {
            /// The trust domain of every agent's SPIFFE ID.
            pub trust_domain: String,
            /// The `iss` of every token.
            pub issuer_url: String,
            /// How much faster or slower than real time a clock may run, in percent. Normally 10.
            pub rho_percent: u64,
            $($(#[$doc])+ pub $name: u64,)+
            /// What a node does when its issuance log falls behind: `refuse` mints, or `drop`
            /// records.
            pub records_when_behind: String,
        }

        impl BootstrapSettings {
            fn of(settings: &Settings) -> Self {
                Self {
                    trust_domain: settings.trust_domain.to_string(),
                    issuer_url: settings.issuer_url.clone(),
                    rho_percent: settings.rho_percent,
                    $($name: settings.$name,)+
                    records_when_behind: settings.records_when_behind.to_string(),
                }
            }

            fn to_settings(&self) -> Result<Settings, AdmissionError> {
                Ok(Settings {
                    trust_domain: setting("trust_domain", &self.trust_domain)?,
                    issuer_url: self.issuer_url.clone(),
                    rho_percent: self.rho_percent,
                    $($name: self.$name,)+
                    records_when_behind: setting("records_when_behind", &self.records_when_behind)?,
                    throttle_on_alert: false,
                    two_person_approval: false,
                    hold_idle_days: 0,
                    person_grace_s: chancery_authority::DEFAULT_PERSON_GRACE_S,
                    person_login_s: 0,
                    unisolated_self_approval: false,
                    server_names: Vec::new(),
                    sensitive: Vec::new(),
                    previous: PreviousDurations::default(),
                })
            }
        }
    };
}

chancery_authority::number_settings!(define);

fn setting<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, AdmissionError> {
    text.parse()
        .map_err(|error| AdmissionError::Settings(format!("{name}: {error}")))
}

impl BootstrapSettings {
    /// The default settings, with this trust domain and this issuer URL.
    ///
    /// # Errors
    /// [`AdmissionError::Settings`] when the trust domain is invalid.
    pub fn new(trust_domain: &str, issuer_url: &str) -> Result<Self, AdmissionError> {
        let trust_domain = setting("trust_domain", trust_domain)?;
        Ok(Self::of(&Settings::new(trust_domain, issuer_url)))
    }

    /// The settings as they are replicated, after a check that they fit together.
    ///
    /// # Errors
    /// [`AdmissionError::Settings`], with every inequality that does not hold.
    pub fn checked(&self) -> Result<Settings, AdmissionError> {
        let settings = self.to_settings()?;
        settings.check().map_err(|broken| {
            let broken: Vec<_> = broken.iter().map(ToString::to_string).collect();
            AdmissionError::Settings(broken.join("; "))
        })?;
        Ok(settings)
    }
}

/// A [`Bootstrap`] in the format of the join bundle file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BootstrapFile {
    settings: BootstrapSettings,
    operators: Vec<OperatorFile>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OperatorFile {
    name: String,
    public_keys: Vec<String>,
}

impl From<&Bootstrap> for BootstrapFile {
    fn from(bootstrap: &Bootstrap) -> Self {
        let operator = |operator: &FirstOperator| OperatorFile {
            name: operator.name.to_string(),
            public_keys: operator
                .public_keys
                .iter()
                .map(|spki| spki_pem(spki))
                .collect(),
        };
        Self {
            settings: bootstrap.settings.clone(),
            operators: bootstrap.operators.iter().map(operator).collect(),
        }
    }
}

impl TryFrom<BootstrapFile> for Bootstrap {
    type Error = String;

    fn try_from(file: BootstrapFile) -> Result<Self, String> {
        file.settings.checked().map_err(|error| error.to_string())?;
        let operator = |operator: OperatorFile| {
            let keys = operator.public_keys.iter().map(|pem| spki_from_pem(pem));
            Ok::<_, String>(FirstOperator {
                name: operator
                    .name
                    .parse()
                    .map_err(|error| format!("operator: {error}"))?,
                public_keys: keys.collect::<Result<_, _>>()?,
            })
        };
        let operators: Vec<_> = file
            .operators
            .into_iter()
            .map(operator)
            .collect::<Result<_, _>>()?;
        if operators.is_empty() {
            return Err(
                "the file lists no operator, so nobody could administer the cluster".to_owned(),
            );
        }
        Ok(Self {
            settings: file.settings,
            operators,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconsistent_settings_are_refused_with_the_violated_inequality() {
        let mut settings =
            BootstrapSettings::new("example.org", "https://issuer.example.org").unwrap();
        assert!(settings.checked().is_ok());
        settings.freshness_ms = 700;
        let refused = settings.checked().unwrap_err().to_string();
        assert!(
            refused.contains("freshness_ms") && refused.contains("election"),
            "{refused}"
        );
    }

    #[test]
    fn settings_round_trip_through_the_file_format() {
        let mut settings =
            BootstrapSettings::new("example.org", "https://issuer.example.org").unwrap();
        settings.records_when_behind = "drop".to_owned();
        assert_eq!(
            BootstrapSettings::of(&settings.checked().unwrap()),
            settings
        );
    }
}
