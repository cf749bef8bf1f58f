//! Creates a node's join bundle from its join request and the cluster's response.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use chancery_admin::{ClusterAccess, Failure, Notes, membership::status};
use chancery_admission::{
    AdmissionError, AdmittedPeer, JoinBundle, NodeRequest, ROOT_CERTIFICATE_FILE, Root, SubjectName,
};
use chancery_client::{Client, v1};
use chancery_credential::{ClusterId, ConsistencyToken, NodeNumber, PeerPublicKey, Revision};
use chancery_files::{managed::read, spki_from_pem};

use crate::names::Template;

/// The parts of a join bundle that can be prepared before the node is added.
pub struct Draft {
    pub request: NodeRequest,
    pub path: PathBuf,
    chain: String,
    root_certificate: String,
}

impl Draft {
    /// Reads the join request, checks the root CA and signs the node's certificate, so that errors
    /// appear before the cluster is changed. The certificate covers `names`, and the host names
    /// that the cluster requires of every node.
    pub async fn new(
        request: &Path,
        names: &[SubjectName],
        ca: &Path,
        path: Option<PathBuf>,
        (cluster, client): (&ClusterAccess, &Client),
        notes: Notes,
    ) -> Result<Self, Failure> {
        let request = NodeRequest::read(request)?;
        let root = load_root(ca)?;
        check_root(&root, ca, &cluster.root_file()?)?;
        let template = Template::ask(client, &root, names, notes).await?;
        let (chain, root_certificate) = template.sign(&root, &request)?;
        let path =
            path.unwrap_or_else(|| PathBuf::from(format!("{}.admission.json", request.name())));
        Ok(Self {
            request,
            path,
            chain,
            root_certificate,
        })
    }

    /// Checks that the join bundle's path is free, or holds this node's bundle from an earlier run.
    pub fn check_path(&self) -> Result<(), Failure> {
        self.existing().map(drop)
    }

    /// The join bundle that an earlier run wrote for this node.
    ///
    /// # Errors
    /// The path holds another file, or an incomplete bundle.
    fn existing(&self) -> Result<Option<JoinBundle>, Failure> {
        if self.path.symlink_metadata().is_err() {
            return Ok(None);
        }
        let other = |why: &str| {
            Failure::local(format_args!("`{}` {why}", self.path.display()))
                .next("remove the file, or choose another path with --admission")
        };
        let request = &self.request;
        match JoinBundle::read(&self.path) {
            Ok(join_bundle)
                if join_bundle.peer_key == *request.peer_key()
                    && join_bundle.name == *request.name()
                    && join_bundle.root_certificate == self.root_certificate
                    && join_bundle.server_key().ok().as_ref() == Some(request.server_key()) =>
            {
                Ok(Some(join_bundle))
            }
            Ok(_) => Err(other("already exists and contains a different join bundle")),
            Err(_) => Err(other("already exists and is not a complete join bundle")),
        }
    }

    /// Writes the join bundle, unless an earlier run wrote it.
    pub async fn write(
        &self,
        client: &Client,
        added: v1::AddNodeResponse,
        readmitted: bool,
    ) -> Result<(), Failure> {
        if let Some(existing) = self.existing()?
            && existing.node.0 == added.number
            && existing.readmitted == readmitted
        {
            return Ok(());
        }
        let (chain, root) = (self.chain.clone(), &self.root_certificate);
        let join_bundle = JoinBundle {
            readmitted,
            ..bundle(client, &self.request, chain, root, added).await?
        };
        Ok(join_bundle.write_new(&self.path)?)
    }

    /// What the operator has to do at the node.
    pub fn steps_at_the_node(&self) -> String {
        format!(
            "check that the thumbprints match those that the node printed. Copy the join bundle\n\
             to the node, and run there:\n  chancery join --dir DIR {}\n  chancery serve \
             --config DIR/node.toml",
            self.path.display()
        )
    }
}

/// Loads the root CA's certificate and private key from the `--ca` directory.
pub fn load_root(ca: &Path) -> Result<Root, Failure> {
    Root::load(ca).map_err(|error| {
        let is_missing = matches!(
            error,
            AdmissionError::File(chancery_files::FileError::Read { .. })
        );
        let failure = Failure::from(error);
        if is_missing {
            return failure.next(
                "set --ca to the directory with the root CA's private key: the directory that \
                 `chancery init` created, or DIR/ca for `chancery dev DIR`",
            );
        }
        failure
    })
}

/// Checks that `root` has the same key as the root certificate in the file `trusted`. Otherwise no
/// client would trust the node certificates that it signs.
pub fn check_root(root: &Root, ca: &Path, trusted: &Path) -> Result<(), Failure> {
    let key = |pem: &str| spki_from_pem(pem).map_err(Failure::local);
    if key(root.certificate_pem())? == key(&read(trusted)?)? {
        return Ok(());
    }
    Err(Failure::usage(format_args!(
        "`{}` is not this cluster's root certificate (`{}`), so clients would not trust the node",
        ca.join(ROOT_CERTIFICATE_FILE).display(),
        trusted.display(),
    ))
    .next(
        "set --ca to the directory that `chancery init` created for this cluster. After `chancery \
         root replace`, copy that directory again if --ca is a copy, and copy the new `root.pem` \
         into your profile",
    ))
}

/// The join bundle of a new node that the cluster has added.
pub async fn bundle(
    client: &Client,
    request: &NodeRequest,
    chain: String,
    root_certificate: &str,
    added: v1::AddNodeResponse,
) -> Result<JoinBundle, Failure> {
    let names = addresses(client).await;
    Ok(JoinBundle {
        cluster_id: ClusterId {
            generation: added.lineage_generation,
            random: added.lineage_random,
        },
        trust_domain: added
            .trust_domain
            .parse()
            .map_err(|_| Failure::unexpected("trust domain"))?,
        node: NodeNumber(added.number),
        name: request.name().clone(),
        api_address: request.api_address().to_owned(),
        peer_address: request.peer_address().to_owned(),
        peer_key: request.peer_key().clone(),
        server_certificate_chain: chain,
        root_certificate: root_certificate.to_owned(),
        peers: peers(added.peers, &names)?,
        as_of: as_of(
            added
                .committed
                .as_ref()
                .map(|committed| &committed.consistency_token),
        )?,
        bootstrap: None,
        readmitted: false,
    })
}

/// The nodes by number. Their names and API addresses only make the join bundle easier to read, so
/// an error is ignored.
async fn addresses(client: &Client) -> BTreeMap<u64, v1::Node> {
    let nodes = status(client).await.map(|status| status.nodes);
    let nodes = nodes.unwrap_or_default();
    nodes.into_iter().map(|node| (node.number, node)).collect()
}

pub(crate) fn peers(
    peers: Vec<v1::Peer>,
    names: &BTreeMap<u64, v1::Node>,
) -> Result<Vec<AdmittedPeer>, Failure> {
    let admitted = |peer: v1::Peer| {
        let node = names.get(&peer.number);
        Ok(AdmittedPeer {
            number: NodeNumber(peer.number),
            name: node.map(|node| node.name.clone()).unwrap_or_default(),
            peer_address: peer.peer_address,
            api_address: node
                .map(|node| node.api_address.clone())
                .unwrap_or_default(),
            public_key: PeerPublicKey::from_spki(&peer.peer_public_key)
                .map_err(|_| Failure::unexpected("usable peer key"))?,
        })
    };
    peers.into_iter().map(admitted).collect()
}

/// Extracts the revision from a response's consistency token.
pub fn as_of(consistency_token: Option<&String>) -> Result<Revision, Failure> {
    consistency_token
        .and_then(|token| token.parse::<ConsistencyToken>().ok())
        .map(|token| token.revision)
        .ok_or_else(|| Failure::unexpected("consistency token"))
}
