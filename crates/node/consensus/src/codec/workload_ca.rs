//! The root and the issuing CAs that certify workloads.

use bytes::Bytes;
use chancery_authority::{
    IssuingCaCertificate, IssuingCaRecord, WorkloadCertification, WorkloadRootRecord,
};
use chancery_credential::{NodeNumber, Revision};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    scalar::{array, bytes, read_peer_key, read_thumbprint},
};

pub(super) fn issuing_ca(record: &IssuingCaRecord) -> pb::IssuingCa {
    let IssuingCaRecord {
        node,
        key,
        certificate,
        serials,
        revoked,
        is_void,
    } = record;
    pb::IssuingCa {
        node: node.0,
        key: bytes(key.spki()),
        certificate: bytes(certificate),
        serials: serials.iter().map(|serial| bytes(serial)).collect(),
        revoked: revoked.iter().map(|serial| bytes(serial)).collect(),
        is_void: *is_void,
    }
}

pub(super) fn read_issuing_ca(row: &pb::IssuingCa) -> Result<IssuingCaRecord, Undecodable> {
    let serials = row.serials.iter().map(read_serial);
    let revoked = row.revoked.iter().map(read_serial);
    Ok(IssuingCaRecord {
        node: NodeNumber(row.node),
        key: read_peer_key(&row.key)?,
        certificate: row.certificate.to_vec().into(),
        serials: serials.collect::<Result<_, _>>()?,
        revoked: revoked.collect::<Result<_, _>>()?,
        is_void: row.is_void,
    })
}

fn read_serial(serial: &Bytes) -> Result<[u8; 16], Undecodable> {
    array("a certificate's serial number", serial)
}

pub(super) fn workload_root(record: &WorkloadRootRecord) -> pb::WorkloadRoot {
    let WorkloadRootRecord {
        certificate,
        crl,
        changed_at,
    } = record;
    pb::WorkloadRoot {
        certificate: bytes(certificate),
        crl: bytes(crl),
        changed_at: changed_at.0,
    }
}

pub(super) fn read_workload_root(row: &pb::WorkloadRoot) -> WorkloadRootRecord {
    WorkloadRootRecord {
        certificate: row.certificate.to_vec().into(),
        crl: row.crl.to_vec().into(),
        changed_at: Revision(row.changed_at),
    }
}

pub(super) fn certification(certification: &WorkloadCertification) -> pb::WorkloadCertification {
    let WorkloadCertification {
        root,
        crl,
        certificates,
    } = certification;
    let certificate = |it: &IssuingCaCertificate| pb::IssuingCaCertificate {
        node: it.node.0,
        key: bytes(it.key.as_bytes()),
        serial: bytes(&it.serial),
        certificate: bytes(&it.certificate),
    };
    pb::WorkloadCertification {
        root: bytes(root),
        crl: bytes(crl),
        certificates: certificates.iter().map(certificate).collect(),
    }
}

pub(super) fn read_certification(
    message: &pb::WorkloadCertification,
) -> Result<WorkloadCertification, Undecodable> {
    let certificate = |it: &pb::IssuingCaCertificate| {
        Ok::<_, Undecodable>(IssuingCaCertificate {
            node: NodeNumber(it.node),
            key: read_thumbprint(&it.key)?,
            serial: read_serial(&it.serial)?,
            certificate: it.certificate.to_vec().into(),
        })
    };
    Ok(WorkloadCertification {
        root: message.root.to_vec().into(),
        crl: message.crl.to_vec().into(),
        certificates: (message.certificates.iter().map(certificate)).collect::<Result<_, _>>()?,
    })
}

#[cfg(test)]
pub(crate) mod samples {
    //! Strategies for arbitrary CAs.

    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::codec::samples::{node_number, peer_key, revision, thumbprint};

    fn der() -> impl Strategy<Value = Box<[u8]>> {
        vec(any::<u8>(), 0..20).prop_map(Into::into)
    }

    pub(crate) fn issuing_ca() -> impl Strategy<Value = IssuingCaRecord> {
        (
            node_number(),
            peer_key(),
            der(),
            any::<[[u8; 16]; 2]>(),
            any::<bool>(),
        )
            .prop_map(|(node, key, certificate, [serial, revoked], is_void)| {
                IssuingCaRecord {
                    node,
                    key,
                    certificate,
                    serials: [serial].into(),
                    revoked: [revoked].into(),
                    is_void,
                }
            })
    }

    pub(crate) fn workload_root() -> impl Strategy<Value = WorkloadRootRecord> {
        (der(), der(), revision()).prop_map(|(certificate, crl, changed_at)| WorkloadRootRecord {
            certificate,
            crl,
            changed_at,
        })
    }

    pub(crate) fn certification() -> impl Strategy<Value = WorkloadCertification> {
        let certificate = (node_number(), thumbprint(), any::<[u8; 16]>(), der()).prop_map(
            |(node, key, serial, certificate)| IssuingCaCertificate {
                node,
                key,
                serial,
                certificate,
            },
        );
        (der(), der(), vec(certificate, 0..3)).prop_map(|(root, crl, certificates)| {
            WorkloadCertification {
                root,
                crl,
                certificates,
            }
        })
    }
}
