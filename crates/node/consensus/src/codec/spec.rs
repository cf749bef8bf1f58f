//! The bootstrap command, node specifications, and requests to register signing keys.

use chancery_authority::{Bootstrap, NodeSpec, OpenIssuer, ProvedP256Key};
use chancery_credential::{EpochNumber, IssuerNumber, Lineage, NodeNumber};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    principal::{operator_spec, read_operator_spec},
    raft::required,
    record::read_cluster_version,
    scalar::{bytes, read_issuer_key, read_p256_key, read_peer_key},
    settings::{read_settings, settings},
};

pub(super) fn lineage(lineage: &Lineage) -> pb::Lineage {
    let Lineage { generation, random } = *lineage;
    pb::Lineage { generation, random }
}

pub(super) fn read_lineage(lineage: Option<&pb::Lineage>) -> Result<Lineage, Undecodable> {
    let lineage = required(lineage, "lineage")?;
    Ok(Lineage {
        generation: lineage.generation,
        random: lineage.random,
    })
}

pub(super) fn bootstrap(bootstrap: &Bootstrap) -> pb::Bootstrap {
    let Bootstrap {
        lineage: drawn,
        settings: first,
        node,
        operators,
        version,
    } = bootstrap;
    pb::Bootstrap {
        lineage: Some(lineage(drawn)),
        settings: Some(settings(first)),
        node: Some(node_spec(node)),
        operators: operators.iter().map(operator_spec).collect(),
        version: *version,
    }
}

pub(super) fn read_bootstrap(bootstrap: &pb::Bootstrap) -> Result<Bootstrap, Undecodable> {
    Ok(Bootstrap {
        lineage: read_lineage(bootstrap.lineage.as_ref())?,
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

pub(super) fn open_issuer(request: &OpenIssuer) -> pb::OpenIssuer {
    let OpenIssuer {
        node,
        epoch,
        process,
        former,
        keys,
        peer_signature,
        key_signatures,
        p256,
        lasting,
        shared,
    } = request;
    pb::OpenIssuer {
        node: node.0,
        epoch: epoch.0,
        process: *process,
        former: former.map(|number| number.0),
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
        lasting: *lasting,
        shared: *shared,
    }
}

pub(super) fn read_open_issuer(request: &pb::OpenIssuer) -> Result<OpenIssuer, Undecodable> {
    Ok(OpenIssuer {
        node: NodeNumber(request.node),
        epoch: EpochNumber(request.epoch),
        process: request.process,
        former: request.former.map(IssuerNumber),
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
        lasting: request.lasting,
        shared: request.shared,
    })
}
