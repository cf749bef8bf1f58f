//! Token exchange (RFC 8693): mints a token with which an agent acts for a person or another agent.
//! The token never allows more than either party may do, and it becomes invalid with any token that
//! it derives from.

use chancery_authority::ConnectionRecord;
use chancery_credential::{
    Audience, CertificateThumbprint, Claims, ExtraClaims, GrantSetName, KeyId, OwnerName, SpiffeId,
};
use chancery_revocation::{Clock, Facts, Limits, Reason, Verdict, validate_facts};

use super::{
    authorize::{Bearer, GrantFilter, MintRefusal, TokenRequest, find_for_person},
    chain::{NotDelegated, act_by, add_missing, restrict},
    minter::{IssuingState, MintError, Minter, Requester},
};

/// The party that the requester wants to act for.
#[derive(Clone, Copy)]
pub enum Delegator<'a> {
    /// An agent, or a chain of them: the token that the caller sent. Its signature was verified.
    Agent {
        key_id: KeyId,
        claims: &'a Claims,
        extra: &'a ExtraClaims,
        /// Whether the caller proved possession of the key that the token is bound to.
        is_proved: bool,
    },
    /// A person who signed in at an identity provider.
    Person(&'a SignedIn<'a>),
}

/// A person whom the caller may act for, as identified by an identity provider's token.
pub struct SignedIn<'a> {
    pub id: SpiffeId,
    /// What the person may do.
    pub grant_set: GrantSetName,
    /// When the identity provider's token expires, in seconds since the Unix epoch.
    pub expires_at: u64,
    /// The tenant that the identity provider gives the person.
    pub tenant: Option<OwnerName>,
    /// Returns true if no agent may act for the person at the given audience, for example during a
    /// suspension.
    pub is_quarantined: &'a (dyn Fn(&Audience) -> bool + Sync),
}

impl Delegator<'_> {
    pub(super) fn tenant(self) -> Option<OwnerName> {
        match self {
            // The name parses, because this cluster wrote and signed the claim.
            Self::Agent { extra, .. } => extra.tenant()?.parse().ok(),
            Self::Person(person) => person.tenant.clone(),
        }
    }
}

impl<C: Clock + Clone> Minter<C> {
    /// Changes `claims` so that the requester acts for `delegator`.
    ///
    /// `onward` is set if the subject token is exchanged for a different audience. It replaces the
    /// subject token's claims with those that apply at the new audience. The calling code must
    /// already have checked that an onward rule allows the exchange.
    pub(super) fn delegate(
        &self,
        claims: &mut Claims,
        (delegator, onward): (Delegator<'_>, Option<&Claims>),
        (requester, requested): (Requester<'_>, &TokenRequest),
        connection: Option<&ConnectionRecord>,
        issuing: &IssuingState<'_>,
    ) -> Result<(), MintError> {
        // A delegated JWT-SVID would allow impersonation: its subject is the delegator, and SPIFFE
        // libraries check only the subject.
        if requested.narrowed.svid {
            return Err(NotDelegated::Svid.into());
        }
        // A check token, with which an agent asks nodes to check other tokens, must not be
        // delegated. This refusal also covers using one as a subject token, because it could be
        // exchanged only for another check token.
        if requested.audience.is_for_checks() {
            return Err(MintRefusal::DelegationNotGranted(requested.audience.to_string()).into());
        }
        match delegator {
            Delegator::Person(person) => {
                let certificate = requester.certificate;
                self.act_for_person(
                    claims,
                    person,
                    (certificate, requested),
                    connection,
                    issuing,
                )?;
            }
            Delegator::Agent {
                key_id,
                claims: parent,
                is_proved,
                ..
            } => {
                let may_act = parent.restrictions().may_act.as_ref() == Some(requester.agent);
                // Holding a bearer token is not enough to exchange it: the requester must be its
                // acting agent, or be named in its `may_act` claim.
                let is_own_bearer = parent.is_bearer()
                    && !parent.restrictions().svid
                    && parent.acting_agent() == requester.agent;
                if !is_proved && !is_own_bearer && !may_act && onward.is_none() {
                    let named = parent.restrictions().may_act.clone();
                    return Err(NotDelegated::MayNotAct(named).into());
                }
                let parent = onward.unwrap_or(parent);
                self.check_parent(key_id, parent, issuing)?;
                let kind = connection
                    .map(ConnectionRecord::rule_kind)
                    .unwrap_or_default();
                act_by(claims, parent, requested, kind)?;
                // A token that predates the connection may have been minted under a wildcard grant.
                if let Some(connection) = connection
                    && parent.rev < connection.created_at
                {
                    return Err(NotDelegated::NotValid(Reason::Watermark {
                        subject: connection.name.subject(),
                        watermark: connection.created_at,
                    })
                    .into());
                }
            }
        }
        if claims.exp <= claims.iat {
            return Err(NotDelegated::NotValid(Reason::Expired {
                expires_at: claims.exp,
            })
            .into());
        }
        claims.client_id = claims.acting_agent().clone();
        Ok(())
    }

    /// Validates the subject token. This must follow the read of the new token's revision.
    pub(super) fn check_parent(
        &self,
        key_id: KeyId,
        parent: &Claims,
        issuing: &IssuingState<'_>,
    ) -> Result<(), MintError> {
        let limits = Limits {
            leeway: issuing.settings.leeway_s,
            ttl_cap: issuing.settings.ttl_cap_s,
        };
        let facts = Facts::of(key_id, parent);
        match validate_facts(&facts, limits, &self.view, &self.clock) {
            Verdict::Valid(..) => Ok(()),
            Verdict::Refused(reason) => Err(NotDelegated::NotValid(reason).into()),
            _ => Err(MintError::Stale),
        }
    }

    fn act_for_person(
        &self,
        claims: &mut Claims,
        person: &SignedIn<'_>,
        (certificate, requested): (Option<CertificateThumbprint>, &TokenRequest),
        connection: Option<&ConnectionRecord>,
        issuing: &IssuingState<'_>,
    ) -> Result<(), MintError> {
        if (person.is_quarantined)(&requested.audience) {
            return Err(NotDelegated::PersonBlocked(person.id.clone()).into());
        }
        let directory = &self.directory;
        let filter = GrantFilter {
            connection,
            delegated: &claims.restrictions().tool_calls,
        };
        let kind = filter.rule_kind();
        let granted = filter
            .prefer_overlap(|filter| {
                find_for_person(requested, filter, &person.grant_set, directory, issuing.now)
            })
            .map_err(|refusal| NotDelegated::Person(Box::new(refusal)))?;
        if requested.bearer == Bearer::AsGranted && !granted.bearer && claims.is_bearer() {
            claims.cnf = Some(certificate.ok_or(MintRefusal::BearerNotGranted)?);
        }
        let conditions = granted.conditions();
        let ends = [person.expires_at, granted.ends_at(issuing.now)];
        claims.exp = ends.into_iter().fold(claims.exp, u64::min);

        restrict(claims, conditions.depth, &conditions.tool_calls, kind)?;
        let agent = std::mem::replace(&mut claims.sub, person.id.clone());
        claims.act = vec![agent];
        add_missing(&mut claims.set, std::slice::from_ref(&person.grant_set));
        Ok(())
    }
}
