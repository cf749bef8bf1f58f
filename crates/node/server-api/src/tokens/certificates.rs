//! `CertificateService`: certificates for agents, and the authorities that sign them.

use std::sync::Arc;

use chancery_authority::{
    Command, IssuingCaCertificate, IssuingCaRecord, NodeRecord, State, WorkloadCertification,
};
use chancery_credential::{NodeNumber, PeerPublicKey};
use chancery_machine::SystemClock;
use chancery_server_listener::{
    caller::{QuotaKey, refuse},
    scheduler::FairScheduler,
};
use chancery_server_minting::{
    certificates,
    certificates::{CertifiedCa, DnsName, SigningRequest},
    tokens::Minter,
};
use chancery_server_replica::{Replica, parse};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, certificate_service_server::CertificateService},
};
use tonic::{Code, Request, Response, Status};

use super::{mint_refusal::mint_refusal, requester};
use crate::split;

/// The maximum number of DNS names in a certificate.
const MAX_DNS_NAMES: usize = 16;

/// The `CertificateService` of a node.
pub(crate) struct Certificates {
    pub replica: Replica,
    pub scheduler: FairScheduler,
    pub minter: Arc<Minter<SystemClock>>,
    pub certificates: Arc<certificates::Certificates>,
}

#[tonic::async_trait]
impl CertificateService for Certificates {
    async fn issue(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> Result<Response<v1::IssueCertificateResponse>, Status> {
        let (caller, message) = split(request)?;
        let requester = requester(&caller, "")?;
        let names: Vec<DnsName> = parse::list("dns_names", &message.dns_names)?;
        if names.len() > MAX_DNS_NAMES {
            let why = format!(
                "at most {MAX_DNS_NAMES} names are allowed, but the request has {}",
                names.len()
            );
            return Err(parse::invalid("dns_names", why));
        }
        let ca = self.certificates.ca().ok_or_else(|| self.not_certified())?;
        let turn = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let signing_request = SigningRequest::parse(&message.signing_request)
            .map_err(|error| parse::invalid("signing_request", error))?;
        self.check_key(&signing_request, &requester)?;
        let issued = &self.certificates.issued;
        let certified = (self.minter)
            .certify(requester, &signing_request, &names, &ca, issued)
            .map_err(|error| mint_refusal(&error))?;
        drop(turn);
        let synced = super::synced_in_time(&self.minter, &caller).await;
        synced.map_err(|error| mint_refusal(&error))?;
        Ok(Response::new(answer(
            certified.certificate,
            &certified.claims,
            &ca,
        )))
    }

    async fn authorities(
        &self,
        request: Request<v1::AuthoritiesRequest>,
    ) -> Result<Response<v1::AuthoritiesResponse>, Status> {
        let message = request.into_inner();
        let read = |state: &State| {
            let issuing = state.issuing_cas().filter_map(|ca| {
                let node = state.node(ca.node)?;
                Some(authority(ca, node))
            });
            let settings = state.settings();
            v1::AuthoritiesResponse {
                consistency_token: String::new(),
                root: (state.workload_root()).map_or_else(Vec::new, |it| it.certificate.to_vec()),
                root_crl: (state.workload_root()).map_or_else(Vec::new, |it| it.crl.to_vec()),
                issuing: issuing.collect(),
                trust_domain: settings.map_or_else(String::new, |it| it.trust_domain.to_string()),
            }
        };
        let (mut authorities, revision) =
            self.replica.read_after(&message.min_revision, read).await?;
        authorities.consistency_token = self.replica.token_for(revision);
        Ok(Response::new(authorities))
    }

    async fn certify(
        &self,
        request: Request<v1::CertifyRequest>,
    ) -> Result<Response<v1::CertifyResponse>, Status> {
        let (caller, message) = split(request)?;
        let certified = message.certified.into_iter().map(certified);
        let command = Command::CertifyIssuingCas(WorkloadCertification {
            root: message.root.into(),
            crl: message.root_crl.into(),
            certificates: certified.collect::<Result<_, _>>()?,
        });
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::CertifyResponse { committed }))
    }
}

impl Certificates {
    fn not_certified(&self) -> Status {
        if (self.replica.consensus).read_state(|state| state.workload_root().is_none()) {
            return refuse(
                Code::FailedPrecondition,
                ReasonCode::NO_WORKLOAD_ROOT,
                "this cluster has no workload root, so it cannot issue certificates to agents",
                "ask an admin to create the workload root with `chancery workload-root renew`",
            );
        }
        let consensus = &self.replica.consensus;
        if consensus.read_state(|state| state.is_pooled(consensus.node())) {
            return refuse(
                Code::Unavailable,
                ReasonCode::NO_ISSUING_CA,
                "this node is a pool replica, and only permanent nodes issue certificates to agents",
                "send the request to a permanent node",
            );
        }
        refuse(
            Code::Unavailable,
            ReasonCode::NO_ISSUING_CA,
            "the workload root has not certified this node's issuing CA, so the node cannot issue \
             certificates to agents",
            "try another node, or ask an admin to certify all nodes with `chancery workload-root \
             renew`",
        )
    }

    /// Refuses a key that is registered for somebody else, who could then pass for the requester.
    fn check_key(
        &self,
        request: &SigningRequest,
        requester: &chancery_server_minting::tokens::Requester<'_>,
    ) -> Result<(), Status> {
        let holder = (self.replica.consensus).read_state(|state| state.holder(&request.thumbprint));
        if holder.is_none() || request.thumbprint == requester.key {
            return Ok(());
        }
        Err(refuse(
            Code::PermissionDenied,
            ReasonCode::KEY_IN_USE,
            format!(
                "key {} is already registered, and is not the key that the caller authenticated \
                 with",
                request.thumbprint
            ),
            "request the certificate for a new key, or for the key that you authenticate with",
        ))
    }
}

fn answer(
    certificate: Vec<u8>,
    claims: &chancery_credential::Claims,
    ca: &CertifiedCa,
) -> v1::IssueCertificateResponse {
    v1::IssueCertificateResponse {
        chain: vec![certificate, ca.certificate().to_vec()],
        root: ca.root.certificate.to_vec(),
        issued_at: claims.iat,
        expires_at: claims.exp,
        token_id: claims.jti.to_string(),
    }
}

fn authority(ca: &IssuingCaRecord, node: &NodeRecord) -> v1::IssuingAuthority {
    v1::IssuingAuthority {
        node: ca.node.0,
        node_name: node.name.clone(),
        public_key: ca.key.spki().to_vec(),
        certificate: ca.certificate.to_vec(),
        serials: ca.serials.iter().map(|serial| serial.to_vec()).collect(),
        gone: ca.is_void || node.quarantined || node.removed_at.is_some(),
        revoked: ca.revoked.iter().map(|serial| serial.to_vec()).collect(),
    }
}

fn certified(authority: v1::CertifiedAuthority) -> Result<IssuingCaCertificate, Status> {
    let key = PeerPublicKey::from_spki(&authority.public_key)
        .map_err(|error| parse::invalid("certified.public_key", error))?;
    let serial = authority.serial.as_slice().try_into();
    Ok(IssuingCaCertificate {
        node: NodeNumber(authority.node),
        key: key.thumbprint(),
        serial: serial.map_err(|_| parse::invalid("certified.serial", "expected 16 bytes"))?,
        certificate: authority.certificate.into(),
    })
}
