//! Issues an agent's certificate. It is authorized and revoked in the same way as a token.

use std::sync::Arc;

use chancery_authority::{AgentEntry, BUNDLE_ENDPOINT, Directory, Settings, WhenBehind};
use chancery_credential::{
    Algorithm, Audience, CertificateStatement, Claims, GrantSetName, Restrictions, Scopes,
};
use chancery_records::Issued;
use chancery_revocation::{Clock, Serving};

use super::{
    authorize::{
        Bearer, GrantFilter, Granted, MintRefusal, TokenRequest, cap, check_authorization,
        find_grant,
    },
    minter::{IssuingState, MintError, Minter, Requester},
    token_ids,
};
use crate::{
    certificates::{AUDIENCE, CertifiedCa, DnsName, IssuedCertificates, SigningRequest},
    issued::IssuedCredentials,
};

/// The lifetime of an authorized certificate, and the grant sets that it depends on.
pub(super) struct AllowedCertificate {
    ttl_seconds: u64,
    /// The grant sets whose grants allow its names.
    sets: Vec<GrantSetName>,
}

/// Authorizes a certificate, and computes its lifetime. An active agent needs no grant for its own
/// ID. Each DNS name needs a grant with the scope `certificate` for the audience `dns:NAME`.
pub(super) fn authorise_certificate(
    names: &[DnsName],
    agent: &AgentEntry,
    directory: &Directory,
    settings: &Settings,
    now: u64,
) -> Result<AllowedCertificate, MintRefusal> {
    check_authorization(agent, directory, now)?;
    if agent.person().is_some() {
        return Err(MintRefusal::CannotNamePerson);
    }
    if agent.terms.limits.people_only {
        return Err(MintRefusal::OnlyForPeople);
    }
    let mut allowed = AllowedCertificate {
        ttl_seconds: cap(&Granted::to_anybody(), agent, settings, now),
        sets: Vec::new(),
    };
    for name in names {
        let not_granted = || MintRefusal::NotGranted {
            audience: format!("dns:{name}"),
            scopes: "certificate".to_owned(),
            missing: "the DNS name cannot be used in a grant".to_owned(),
        };
        let audience = format!("dns:{name}").parse().map_err(|_| not_granted())?;
        let scope = "certificate".parse().map_err(|_| not_granted())?;
        let requested = TokenRequest {
            audience,
            scopes: Scopes::new([scope]).map_err(|_| not_granted())?,
            ttl_seconds: 0,
            until: 0,
            bearer: Bearer::No,
            algorithm: Algorithm::default(),
            narrowed: Restrictions::default(),
            tenant: None,
        };
        let granted = find_grant(&requested, GrantFilter::default(), agent, directory, now)?;
        allowed.ttl_seconds = allowed.ttl_seconds.min(cap(&granted, agent, settings, now));
        if let Some(set) = granted.set.filter(|set| !allowed.sets.contains(set)) {
            allowed.sets.push(set);
        }
    }
    Ok(allowed)
}

/// A certificate, with the claims that it has.
pub struct IssuedSvid {
    /// The DER-encoded certificate.
    pub certificate: Vec<u8>,
    pub claims: Claims,
}

/// Why a new credential cannot be tracked for revocation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TrackError {
    /// The node already tracks the maximum number of credentials.
    Full,
    /// The credential was revoked while it was being issued.
    Revoked,
}

impl<C: Clock + Clone> Minter<C> {
    /// Issues a certificate for the key in `request`, reading the state in the same order as
    /// [`mint_for`](Self::mint_for). Return it only once its record [is synced](Self::synced),
    /// because the revocation list is rebuilt from the records after a crash.
    pub fn certify(
        &self,
        requester: Requester<'_>,
        request: &SigningRequest,
        names: &[DnsName],
        ca: &Arc<CertifiedCa>,
        issued: &IssuedCertificates,
    ) -> Result<IssuedSvid, MintError> {
        let sign = |issuing: &IssuingState<'_>| {
            let allowed = authorise_certificate(
                names,
                &issuing.agent,
                &self.directory,
                issuing.settings,
                issuing.now,
            )?;
            self.take_from_rate(&issuing.agent)?;
            let audience: Audience =
                AUDIENCE
                    .parse()
                    .map_err(|error: chancery_credential::AudienceError| {
                        MintError::Encoding(error.to_string())
                    })?;
            let claims = issuing.claims(
                token_ids::draw(issuing.signing_key.number)?,
                audience,
                Scopes::default(),
                allowed.ttl_seconds,
                allowed.sets,
                None,
            );
            let signer = &issuing.signing_key.ed25519;
            let statement =
                CertificateStatement::sign(&claims, &request.thumbprint, requester.key, signer);
            let signed = ca.sign(&statement, names, request);
            let certificate = signed.map_err(|error| MintError::Encoding(error.to_string()))?;
            Ok((certificate, claims))
        };
        let read = |serving: &Serving| {
            if requester.agent.path() == BUNDLE_ENDPOINT {
                return Err(MintRefusal::IdReserved.into());
            }
            self.issue(serving, requester, sign)
        };
        let ((certificate, claims), _) = self.view.answer(&self.clock, read)?;
        self.track_for_revocation(issued, (), &claims)
            .map_err(|error| match error {
                TrackError::Full => MintError::TooManyCertificates,
                TrackError::Revoked => MintError::Revoked,
            })?;
        self.records.record(
            Issued {
                address: requester.address,
                ..Issued::new(claims.clone(), requester.key)
            },
            WhenBehind::Refuse,
        )?;
        Ok(IssuedSvid {
            certificate,
            claims,
        })
    }

    /// Tracks a credential for its CRL or status list. Call this before returning the credential.
    ///
    /// A list that was built earlier omits the credential, and stays cached until the next
    /// revocation. So a credential that is already revoked must not be returned.
    pub(super) fn track_for_revocation<L: Ord + Copy>(
        &self,
        issued: &IssuedCredentials<L>,
        list: L,
        claims: &Claims,
    ) -> Result<(), TrackError> {
        let added = issued
            .add(list, claims, self.clock.now().boot)
            .ok_or(TrackError::Full)?;
        if added.is_revoked(&self.view, &self.clock) {
            return Err(TrackError::Revoked);
        }
        Ok(())
    }

    /// Waits until the records of all that was issued before are on the disk.
    pub async fn synced(&self) -> Result<(), MintError> {
        Ok(self.records.synced().await?)
    }
}
