//! The rules of authorization, as one function.

use chancery_authority::{AccessDenial, Evidence};
use chancery_credential::SecretHash;
use chancery_wire::reasons::ReasonCode;
use tonic::Code;

use super::{
    certified::CertifiedCaller, identity::Identity, refusal::Refusal, registry::Registration,
    route::Route, session::Session,
};

/// A caller that may make its request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AuthorizedCaller {
    pub identity: Identity,
    /// When its registration expires, in seconds since the Unix epoch.
    pub expires_at: Option<u64>,
    /// The hash of the run secret that requests must carry; see [`Registration::exclusive`].
    exclusive: Option<SecretHash>,
}

impl AuthorizedCaller {
    /// Refuses a caller that has an instance's key but not the secret of the run that owns it.
    /// `run` is the hash of the secret in the request.
    pub(super) fn check_run(&self, run: Option<SecretHash>) -> Result<(), Refusal> {
        if self.exclusive.is_none() || self.exclusive == run {
            return Ok(());
        }
        Err(Refusal::new(
            Code::PermissionDenied,
            ReasonCode::KEY_COPIED,
            format!(
                "this key of {} is reserved for one process, and the call came from another \
                 process",
                self.identity
            ),
            "the instance is suspended; find out who has a copy of its key",
        ))
    }
}

/// Whether the caller that proved `evidence` may call `route` at `now` (seconds since the Unix
/// epoch). `certified`: the certificate by which it stands for the key in `evidence`.
pub(super) fn authorize(
    route: &Route,
    evidence: &Evidence,
    certified: Option<&CertifiedCaller>,
    session: &Session,
    now: u64,
) -> Result<AuthorizedCaller, Refusal> {
    if route.who.is_anyone() {
        return Ok(AuthorizedCaller {
            identity: Identity::Anyone,
            expires_at: None,
            exclusive: None,
        });
    }
    if *evidence == Evidence::Nothing {
        return Err(no_certificate(route));
    }
    let until = certified.map(|certified| certified.claims.exp);
    if until.is_some_and(|until| until <= now) {
        return Err(certificate_expired());
    }
    // Check the read lease last, and only before refusing: a refusal from a stale registry is not
    // final.
    let authorized = by_registration(route, evidence, session, now).map_err(|refusal| {
        if session.shared.registry.is_fresh() {
            refusal
        } else {
            registry_is_stale(evidence)
        }
    })?;
    if certified.is_some_and(|certified| !certified.names(&authorized.identity)) {
        return Err(unknown(evidence));
    }
    Ok(AuthorizedCaller {
        expires_at: authorized.expires_at.into_iter().chain(until).min(),
        // A certificate has its own key, so the run secret is not required.
        exclusive: authorized.exclusive.filter(|_| certified.is_none()),
        ..authorized
    })
}

fn by_registration(
    route: &Route,
    evidence: &Evidence,
    session: &Session,
    now: u64,
) -> Result<AuthorizedCaller, Refusal> {
    let registration = (session.look_up(evidence)).ok_or_else(|| unknown(evidence))?;
    check_registration(&registration, now)?;
    if !registration.identity.is_among(route.who) {
        return Err(not_permitted(route, &registration.identity));
    }
    Ok(AuthorizedCaller {
        identity: registration.identity,
        expires_at: registration.expires_at,
        exclusive: registration.exclusive,
    })
}

fn check_registration(registration: &Registration, now: u64) -> Result<(), Refusal> {
    let has_ended = registration.expires_at.is_some_and(|at| at <= now);
    let ended = has_ended.then_some(AccessDenial::Expired);
    match registration.blocked.clone().or(ended) {
        None => Ok(()),
        Some(why) => Err(Refusal::new(
            Code::PermissionDenied,
            why.code(),
            format!("{} is denied access: {why}", registration.identity),
            why.remedy(),
        )),
    }
}

fn no_certificate(route: &Route) -> Refusal {
    Refusal::new(
        Code::Unauthenticated,
        ReasonCode::NO_CERTIFICATE,
        format!(
            "{} is restricted to {}, and no client certificate was presented",
            route.path, route.who
        ),
        "connect with the certificate and key of a registered agent, service or operator; a \
         self-signed certificate is sufficient",
    )
}

fn certificate_expired() -> Refusal {
    Refusal::new(
        Code::Unauthenticated,
        ReasonCode::CERTIFICATE_EXPIRED,
        "the agent certificate that opened this connection has expired",
        "reconnect with a renewed certificate; use the registered key to renew each certificate \
         halfway through its lifetime",
    )
}

/// The refusal for a caller whose only credential is an X.509-SVID that cannot be used here.
pub(super) fn certificate_proves_nothing(route: &Route, certified: &CertifiedCaller) -> Refusal {
    let why = match &certified.invalid_reason {
        Some(reason) => format!("the agent's certificate is not valid: {reason}"),
        None => format!(
            "{} does not accept an agent certificate for authentication",
            route.path
        ),
    };
    Refusal::new(
        Code::Unauthenticated,
        AccessDenial::Unknown.code(),
        why,
        "authenticate with the agent's registered key, which can also obtain a new certificate",
    )
}

fn unknown(evidence: &Evidence) -> Refusal {
    let remedy = match evidence {
        Evidence::RegisteredKey(key) => format!(
            "if you signed in through SSO, run `chancery login`; an expired or removed instance \
             must enrol again; otherwise connect with a registered key, or register this key (its \
             SubjectPublicKeyInfo has the SHA-256 {key})"
        ),
        Evidence::Nothing | Evidence::EnrolmentSecret(_) | Evidence::ProviderToken(_) => {
            AccessDenial::Unknown.remedy().to_owned()
        }
    };
    Refusal::new(
        Code::Unauthenticated,
        AccessDenial::Unknown.code(),
        format!("{evidence} is not registered, or its registration has expired"),
        remedy,
    )
}

/// A refusal that is not final: the caller may have been registered, resumed or given a role
/// meanwhile, and this node may have to catch up.
pub(super) fn registry_is_stale(evidence: &Evidence) -> Refusal {
    Refusal::new(
        Code::Unavailable,
        ReasonCode::STALE,
        format!(
            "this node's registry does not allow {evidence} to make this request, but the registry \
             may be out of date"
        ),
        "use another node; this node serves again once it has caught up with the leader",
    )
}

fn not_permitted(route: &Route, caller: &Identity) -> Refusal {
    let remedy = match caller {
        Identity::Person { .. } => "this command needs an operator's role, and you are logged in \
                                    as a person: ask an operator"
            .to_owned(),
        _ => format!(
            "this method is restricted to {}; authenticate as one of them",
            route.who
        ),
    };
    Refusal::new(
        Code::PermissionDenied,
        ReasonCode::METHOD_NOT_PERMITTED,
        format!("{caller} may not call {}", route.path),
        remedy,
    )
}
