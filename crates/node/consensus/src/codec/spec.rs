//! The bootstrap command, node specifications, and requests to register signing keys.

use chancery_authority::{Bootstrap, NodeSpec, OpenSigningKey, ProvedP256Key};
use chancery_credential::{ClusterId, EpochNumber, NodeNumber, SigningKeyNumber};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    principal::{operator_spec, read_operator_spec},
    raft::required,
    record::read_cluster_version,
    scalar::{bytes, read_issuer_key, read_p256_key, read_peer_key},
    settings::{read_settings, settings},
};

pub(super) fn cluster_id(cluster_id: &ClusterId) -> pb::Lineage {
    let ClusterId { generation, random } = *cluster_id;
    pb::Lineage { generation, random }
}

pub(super) fn read_cluster_id(cluster_id: Option<&pb::Lineage>) -> Result<ClusterId, Undecodable> {
    let cluster_id = required(cluster_id, "lineage")?;
    Ok(ClusterId {
        generation: cluster_id.generation,
        random: cluster_id.random,
    })
}

pub(super) fn bootstrap(bootstrap: &Bootstrap) -> pb::Bootstrap {
    let Bootstrap {
        cluster_id: drawn,
        settings: first,
        node,
        operators,
        version,
    } = bootstrap;
    pb::Bootstrap {
        lineage: Some(cluster_id(drawn)),
        settings: Some(settings(first)),
        node: Some(node_spec(node)),
        operators: operators.iter().map(operator_spec).collect(),
        version: *version,
    }
}

pub(super) fn read_bootstrap(bootstrap: &pb::Bootstrap) -> Result<Bootstrap, Undecodable> {
    Ok(Bootstrap {
        cluster_id: read_cluster_id(bootstrap.lineage.as_ref())?,
        settings: read_settings(required(bootstrap.settings.as_ref(), "bootstrap.settings")?)?,
        node: read_node_spec(required(bootstrap.node.as_ref(), "bootstrap.node")?)?,
        operators: bootstrap
            .operators
            .iter()
            .map(read_operator_spec)
            .collect::<Result<_, _>>()?,
        version: bootstrap.version.map(read_cluster_version).transpose()?,
    })
}

pub(super) fn node_spec(spec: &NodeSpec) -> pb::NodeSpec {
    let NodeSpec {
        name,
        api_address,
        peer_address,
        peer_key,
        check_only,
    } = spec;
    pb::NodeSpec {
        name: name.clone(),
        api_address: api_address.clone(),
        peer_address: peer_address.clone(),
        peer_key: bytes(peer_key.spki()),
        check_only: *check_only,
    }
}

pub(super) fn read_node_spec(spec: &pb::NodeSpec) -> Result<NodeSpec, Undecodable> {
    Ok(NodeSpec {
        name: spec.name.clone(),
        api_address: spec.api_address.clone(),
        peer_address: spec.peer_address.clone(),
        peer_key: read_peer_key(&spec.peer_key)?,
        check_only: spec.check_only,
    })
}

pub(super) fn open_signing_key(request: &OpenSigningKey) -> pb::OpenIssuer {
    let OpenSigningKey {
        node,
        epoch,
        process,
        previous,
        keys,
        peer_signature,
        key_signatures,
        p256,
        persistent,
        shared,
    } = request;
    pb::OpenIssuer {
        node: node.0,
        epoch: epoch.0,
        process: *process,
        former: previous.map(|number| number.0),
        keys: keys.iter().map(|key| bytes(key.as_bytes())).collect(),
        peer_signature: bytes(peer_signature),
        key_signatures: key_signatures
            .iter()
            .map(|signature| bytes(signature))
            .collect(),
        p256: p256.as_ref().map(|proved| bytes(proved.key.as_bytes())),
        p256_signature: p256
            .as_ref()
            .map(|proved| bytes(&proved.signature))
            .unwrap_or_default(),
        lasting: *persistent,
        shared: *shared,
    }
}

pub(super) fn read_open_signing_key(
    request: &pb::OpenIssuer,
) -> Result<OpenSigningKey, Undecodable> {
    Ok(OpenSigningKey {
        node: NodeNumber(request.node),
        epoch: EpochNumber(request.epoch),
        process: request.process,
        previous: request.former.map(SigningKeyNumber),
        keys: request
            .keys
            .iter()
            .map(|key| read_issuer_key(key))
            .collect::<Result<_, _>>()?,
        peer_signature: request.peer_signature.to_vec(),
        key_signatures: request
            .key_signatures
            .iter()
            .map(|signature| signature.to_vec())
            .collect(),
        p256: match &request.p256 {
            Some(key) => Some(ProvedP256Key {
                key: read_p256_key(key)?,
                signature: request.p256_signature.to_vec(),
            }),
            None => None,
        },
        persistent: request.lasting,
        shared: request.shared,
    })
}
