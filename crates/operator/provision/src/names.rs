//! The names that a cluster requires in every node's server certificate.

use std::time::SystemTime;

use chancery_admin::{Failure, Notes};
use chancery_admission::{NodeRequest, Root, SubjectName, required_names};
use chancery_client::{Client, Error, v1};

/// Asks a node for the names that every server certificate needs: the issuer URL's host, and those
/// in the setting `server_names`.
pub async fn ask(client: &Client) -> Result<Vec<String>, Failure> {
    let answer = client.send(v1::GetSettingsRequest::default()).await?;
    let settings = (answer.settings).ok_or_else(|| Failure::unexpected("settings"))?;
    Ok(required_names(&settings.issuer_url, &settings.server_names))
}

/// Returns `given`, followed by the cluster's `required` names. A required name that the root's
/// name constraints exclude is left out with a warning, because clients would reject the whole
/// certificate.
pub fn complete(
    root: &Root,
    given: &[SubjectName],
    required: &[String],
    notes: Notes,
) -> Vec<SubjectName> {
    let mut names = given.to_vec();
    for name in required.iter().filter_map(|name| name.parse().ok()) {
        if !root.permits(&name) {
            notes.note_always(&format!(
                "warning: the root CA's name constraints exclude `{name}`, so the nodes' \
                 certificates cannot have that name"
            ));
        } else if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// The inputs for signing a new node's certificate so that it matches those of the existing
/// members.
pub struct Template {
    pub(crate) names: Vec<SubjectName>,
    /// An existing member's certificate chain. `None` if the node refused to return it, as nodes of
    /// the first release do.
    pub(crate) member_chain: Option<String>,
}

impl Template {
    /// Reads the cluster's server names and a member's certificate chain. Fails if that member's
    /// certificate was signed by neither `root` nor the root CA that it replaces.
    pub async fn ask(
        client: &Client,
        root: &Root,
        given: &[SubjectName],
        notes: Notes,
    ) -> Result<Self, Failure> {
        let names = complete(root, given, &ask(client).await?, notes);
        let member_chain = match client.send(v1::RenewCertificateRequest::default()).await {
            Ok(member) => Some(member.chain),
            // Ignore a refusal here. An operator who may not read the chain may not add a node
            // either, and gets that error later.
            Err(Error::Refused(_)) => None,
            Err(error) => return Err(error.into()),
        };
        if let Some(chain) = &member_chain {
            root.stage_of(chain)?;
        }
        Ok(Self {
            names,
            member_chain,
        })
    }

    /// Returns the new node's chain, and the root certificates for its join bundle.
    pub fn sign(&self, root: &Root, request: &NodeRequest) -> Result<(String, String), Failure> {
        let (names, now) = (&self.names, SystemTime::now());
        Ok(match &self.member_chain {
            Some(chain) => root.sign_like(chain, request, names, now)?,
            None => (
                root.sign(request, names, now)?,
                root.certificate_pem().to_owned(),
            ),
        })
    }
}
