//! The root and the issuing CAs that certify workloads.

use std::sync::Arc;

use chancery_credential::{NodeNumber, PeerPublicKey};

use crate::bounds::MAX_CA_SERIALS;
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::node::transitions::check_permanent;
use crate::state::row::Row;
use crate::transition::Transition;
use crate::workload_ca::{IssuingCaRecord, WorkloadCertification, WorkloadRootRecord};

impl Transition<'_> {
    /// Records the public key of a node's issuing CA. The same key again has no effect, unless it
    /// was invalidated, which is an error. A new key replaces the old one, whose certificates are
    /// listed for revocation.
    pub(crate) fn offer_issuing_ca(
        &mut self,
        number: NodeNumber,
        key: &PeerPublicKey,
    ) -> Result<Answer, Rejection> {
        check_permanent(&*self.known_node(number)?)?;
        let revoked = match self.state.issuing_ca(number) {
            Some(ca) if ca.key == *key && ca.is_void => {
                return Err(Rejection::new(Reason::IssuingCaChanged, number));
            }
            Some(ca) if ca.key == *key => return Ok(Answer::Nothing),
            Some(ca) => newest([&*ca.revoked, &*ca.serials].concat()),
            None => Box::default(),
        };
        self.put(Row::IssuingCa(Arc::new(IssuingCaRecord {
            node: number,
            key: key.clone(),
            certificate: Box::default(),
            serials: Box::default(),
            revoked,
            is_void: false,
        })));
        Ok(Answer::Nothing)
    }

    /// Permanently invalidates a revoked node's issuing CA, because an attacker may still have its
    /// key after the node is readmitted.
    pub(crate) fn void_issuing_ca(&mut self, number: NodeNumber) {
        if let Some(ca) = self.state.issuing_ca(number).cloned() {
            self.put(Row::IssuingCa(Arc::new(IssuingCaRecord {
                certificate: Box::default(),
                is_void: true,
                ..IssuingCaRecord::clone(&ca)
            })));
        }
    }

    pub(crate) fn certify_issuing_cas(
        &mut self,
        certification: &WorkloadCertification,
    ) -> Result<Answer, Rejection> {
        certification.check()?;
        let mut records = Vec::new();
        for certified in &certification.certificates {
            let node = certified.node;
            let known = self.state.issuing_ca(node);
            let known = known.filter(|ca| ca.key.thumbprint() == certified.key && !ca.is_void);
            let changed = || Rejection::new(Reason::IssuingCaChanged, node);
            let known = known.ok_or_else(changed)?;
            let mut serials = known.serials.to_vec();
            serials.push(certified.serial);
            records.push(IssuingCaRecord {
                certificate: certified.certificate.clone(),
                serials: newest(serials),
                ..IssuingCaRecord::clone(known)
            });
        }
        for record in records {
            self.put(Row::IssuingCa(Arc::new(record)));
        }
        self.put(Row::WorkloadRoot(Arc::new(WorkloadRootRecord {
            certificate: certification.root.clone(),
            crl: certification.crl.clone(),
            changed_at: self.revision,
        })));
        Ok(Answer::Nothing)
    }
}

/// Keeps the newest [`MAX_CA_SERIALS`] serial numbers.
fn newest(mut serials: Vec<[u8; 16]>) -> Box<[[u8; 16]]> {
    let surplus = serials.len().saturating_sub(MAX_CA_SERIALS);
    serials.drain(..surplus);
    serials.into()
}
