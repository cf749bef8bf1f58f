//! The file format of the join bundle.

use chancery_credential::{ClusterId, NodeNumber, Revision};
use serde::{Deserialize, Serialize};

use super::{
    admitted::{AdmittedPeer, JoinBundle},
    bootstrap::{Bootstrap, BootstrapFile},
    document::Document,
    public_key::{public_key_from_pem, public_key_pem},
    server_names::host_of,
};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JoinBundleFile {
    lineage: ClusterIdFile,
    trust_domain: String,
    node: u64,
    name: String,
    api_address: String,
    peer_address: String,
    peer_public_key: String,
    server_certificate_chain: String,
    root_certificate: String,
    peers: Vec<PeerFile>,
    as_of_revision: u64,
    #[serde(default, rename = "birth", skip_serializing_if = "Option::is_none")]
    bootstrap: Option<BootstrapFile>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    readmitted: bool,
}

impl Document for JoinBundleFile {
    const KIND: &'static str = "chancery admission";
    const NAME: &'static str = "join bundle";
    const VERSION: u64 = 1;
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterIdFile {
    generation: u64,
    /// The cluster ID's random part, as 16 hex digits because some JSON readers round 64-bit
    /// numbers.
    random: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PeerFile {
    node: u64,
    name: String,
    peer_address: String,
    api_address: String,
    peer_public_key: String,
}

impl From<&JoinBundle> for JoinBundleFile {
    fn from(join_bundle: &JoinBundle) -> Self {
        let peer = |peer: &AdmittedPeer| PeerFile {
            node: peer.number.0,
            name: peer.name.clone(),
            peer_address: peer.peer_address.clone(),
            api_address: peer.api_address.clone(),
            peer_public_key: public_key_pem(&peer.public_key),
        };
        Self {
            lineage: ClusterIdFile {
                generation: join_bundle.cluster_id.generation,
                random: format!("{:016x}", join_bundle.cluster_id.random),
            },
            trust_domain: join_bundle.trust_domain.to_string(),
            node: join_bundle.node.0,
            name: join_bundle.name.to_string(),
            api_address: join_bundle.api_address.clone(),
            peer_address: join_bundle.peer_address.clone(),
            peer_public_key: public_key_pem(&join_bundle.peer_key),
            server_certificate_chain: join_bundle.server_certificate_chain.clone(),
            root_certificate: join_bundle.root_certificate.clone(),
            peers: join_bundle.peers.iter().map(peer).collect(),
            as_of_revision: join_bundle.as_of.0,
            bootstrap: join_bundle.bootstrap.as_ref().map(BootstrapFile::from),
            readmitted: join_bundle.readmitted,
        }
    }
}

impl TryFrom<JoinBundleFile> for JoinBundle {
    type Error = String;

    fn try_from(file: JoinBundleFile) -> Result<Self, String> {
        let random = u64::from_str_radix(&file.lineage.random, 16)
            .map_err(|error| format!("lineage: {error}"))?;
        host_of(&file.api_address).map_err(|error| error.to_string())?;
        host_of(&file.peer_address).map_err(|error| error.to_string())?;
        Ok(Self {
            cluster_id: ClusterId {
                generation: file.lineage.generation,
                random,
            },
            trust_domain: file
                .trust_domain
                .parse()
                .map_err(|error| format!("trust_domain: {error}"))?,
            node: NodeNumber(file.node),
            name: file
                .name
                .parse()
                .map_err(|error| format!("name: {error}"))?,
            api_address: file.api_address,
            peer_address: file.peer_address,
            peer_key: public_key_from_pem(&file.peer_public_key)?,
            server_certificate_chain: file.server_certificate_chain,
            root_certificate: file.root_certificate,
            peers: file
                .peers
                .into_iter()
                .map(AdmittedPeer::try_from)
                .collect::<Result<_, _>>()?,
            as_of: Revision(file.as_of_revision),
            bootstrap: file.bootstrap.map(Bootstrap::try_from).transpose()?,
            readmitted: file.readmitted,
        })
    }
}

impl TryFrom<PeerFile> for AdmittedPeer {
    type Error = String;

    fn try_from(file: PeerFile) -> Result<Self, String> {
        host_of(&file.peer_address).map_err(|error| error.to_string())?;
        Ok(Self {
            number: NodeNumber(file.node),
            name: file.name,
            peer_address: file.peer_address,
            api_address: file.api_address,
            public_key: public_key_from_pem(&file.peer_public_key)?,
        })
    }
}
