//! Enrols a process as an instance of an agent, using a token from an identity provider.

use std::path::PathBuf;

use chancery_wire::v1::{self, instance_service_client::InstanceServiceClient};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    call::Idempotence,
    client::{Client, Config},
    command::meta,
    endpoints::InvalidEndpoint,
    enrolment::Instance,
    error::Error,
    identity::Identity,
    retry::RetryPolicy,
};

/// The size limit of an identity provider's token file, in bytes. Tokens have a few thousand.
const MAX_TOKEN_FILE: usize = 64 << 10;

/// The settings that a process needs to enrol with a token from a trusted identity provider
/// (platform): the cluster's addresses and the path of the token file. `chancery platform access`
/// writes them as a TOML file, which contains no secret.
///
/// ```no_run
/// # use chancery_client::{Identity, PlatformAccess};
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// let access = PlatformAccess::parse(&std::fs::read_to_string("cluster.toml")?)?;
/// // The key never leaves this process.
/// let client = access.client(Identity::generate()?)?;
/// client.enrol_by_platform(&access.token()?, "batch worker 7").await?;
/// let token = client.mint_for("https://ledger.example/v1", &["ledger:read"]).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlatformAccess {
    /// The nodes, `host:port`, in the order of preference.
    pub endpoints: Vec<String>,
    /// The file that contains the identity provider's token. The provider may replace it at any
    /// time.
    pub token_file: PathBuf,
    /// The cluster's root certificate, in PEM.
    pub root: String,
}

impl PlatformAccess {
    /// Parses the contents of the TOML file.
    ///
    /// # Errors
    /// If a setting is missing, unknown or of the wrong type.
    pub fn parse(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text)
    }

    /// Serializes the settings as TOML.
    ///
    /// # Errors
    /// When the name of the token's file is not UTF-8.
    pub fn text(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(self)
    }

    /// Reads the identity provider's current token from its file.
    ///
    /// # Errors
    /// If the file cannot be read, or is not UTF-8.
    pub fn token(&self) -> std::io::Result<Zeroizing<String>> {
        let text = chancery_files::read(&self.token_file, MAX_TOKEN_FILE);
        let text = text.map(Zeroizing::new).map_err(std::io::Error::other)?;
        Ok(Zeroizing::new(text.trim().to_owned()))
    }

    /// Creates a client that authenticates with `identity`, the key of the new instance.
    ///
    /// # Errors
    /// When an endpoint or the root certificate cannot be used.
    pub fn client(&self, identity: Identity) -> Result<Client, InvalidEndpoint> {
        Client::new(Config {
            endpoints: self.endpoints.clone(),
            root: self.root.clone(),
            identity: Some(identity),
            retry: RetryPolicy::default(),
        })
        .map(|client| client.following_membership(None))
    }
}

impl Client {
    /// Enrols the caller as an instance of the agent that the identity provider's token maps to.
    /// This client's key becomes the instance's key. The call is idempotent: the same key gets the
    /// same instance. Enrolling another key with the same token replaces the instance.
    ///
    /// # Errors
    /// [`Error::Refused`] if the token is not from a trusted identity provider or matches no rule,
    /// or if the agent is suspended.
    pub async fn enrol_by_platform(
        &self,
        token: &str,
        description: &str,
    ) -> Result<Instance, Error> {
        let request = v1::EnrolByPlatformRequest {
            meta: meta("")?,
            token: token.to_owned(),
            description: description.to_owned(),
        };
        let answer: v1::EnrolResponse = self
            .call(Idempotence::Repeatable, |attempt| {
                let request = request.clone();
                async move {
                    InstanceServiceClient::new(attempt)
                        .enrol_by_platform(request)
                        .await
                }
            })
            .await?;
        let instance = answer.instance.unwrap_or_default();
        let lasts = instance.ends_in.and_then(|span| span.try_into().ok());
        Ok(Instance {
            agent: answer.agent,
            number: instance.number,
            lasts: lasts.unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platform_access_round_trips_through_toml() {
        let access = PlatformAccess {
            endpoints: vec!["n1:7411".to_owned()],
            token_file: "/var/run/secrets/chancery/token".into(),
            root: "-----BEGIN CERTIFICATE-----\n".to_owned(),
        };
        let text = access.text().unwrap();
        assert_eq!(PlatformAccess::parse(&text).unwrap(), access);
        assert!(PlatformAccess::parse(&format!("{text}\nsecret = 1")).is_err());
    }
}
