//! Identifies the client that asks a node to check a token, and decides which tokens that client
//! may ask about.

use chancery_authority::{Checks, IntrospectedCalls, Introspection, Principal};
use chancery_credential::{Audience, Claims, KeyThumbprint};
use chancery_server_listener::caller::Identity;
use tonic::Status;

use super::{OauthContext, request::OauthRequest};

const VERIFY: &str = "/chancery.v1.TokenService/Verify";
/// A client may introspect tokens only if it is authorized to call a certain gRPC method. That
/// method is `WHO_AM_I` for an agent, and `VERIFY` for any other client.
const WHO_AM_I: &str = "/chancery.v1.PrincipalService/WhoAmI";

/// The authenticated caller.
pub(super) struct CheckingClient {
    pub(super) identity: Identity,
    /// The key with which the client authenticated. `None` if it used a bearer token instead.
    key: Option<KeyThumbprint>,
}

/// The introspection settings of the service or agent that serves an audience: which token
/// restrictions it checks itself, and whether the node records or throttles its calls.
#[derive(Clone, Copy)]
pub(super) struct Enforcement {
    pub(super) checks: Checks,
    pub(super) calls: IntrospectedCalls,
}

/// Why a client may introspect a token.
#[derive(Clone, Copy)]
pub(super) enum Access {
    /// It serves the token's audience.
    Serves(Enforcement),
    /// It is an operator, a gateway or the token's own agent, so the introspection is not recorded
    /// as a call to a service.
    Inspects,
}

impl Enforcement {
    fn of(settings: Introspection, assumed: Checks) -> Self {
        Self {
            checks: settings.checks.unwrap_or(assumed),
            calls: settings.calls.unwrap_or_default(),
        }
    }
}

impl CheckingClient {
    pub(super) async fn of(request: &mut OauthRequest) -> Result<Self, Status> {
        if let Some(identity) = request.checking_agent().await? {
            request.caller.charge_to(&identity, &request.connection)?;
            return Ok(Self {
                identity,
                key: None,
            });
        }
        let id = request.authenticate().await?;
        let (replica, key) = (&request.context.replica, request.connection.account());
        let find = || replica.consensus.directory().principal(key.as_ref()?);
        let mut principal = find();
        if principal.is_none() {
            request.caller.check_rejections_of(&request.connection)?;
            principal = replica.find(find).await?;
        }
        let method = match principal {
            Some(Principal::Agent(_)) => WHO_AM_I,
            _ => VERIFY,
        };
        let identity = match request.authorize(method, id).await?.identity {
            // Drop the instance, because an audience's settings name an agent and apply to all of
            // its instances.
            Identity::Agent { id, .. } => Identity::Agent { id, instance: None },
            other => other,
        };
        Ok(Self { identity, key })
    }

    /// Returns why the client may introspect a token with these claims, or `None` if it may not. A
    /// service may not introspect tokens for other audiences, because that would reveal whom an
    /// agent calls.
    pub(super) fn access(&self, context: &OauthContext, claims: &Claims) -> Option<Access> {
        let is_own =
            || matches!(&self.identity, Identity::Agent { id, .. } if id == claims.acting_agent());
        let own = || (self.key.is_some() && is_own()).then_some(Access::Inspects);
        self.access_to(context, &claims.aud).or_else(own)
    }

    /// Returns why the client may introspect all tokens for this audience, or `None` if it may not.
    pub(super) fn access_to(&self, context: &OauthContext, audience: &Audience) -> Option<Access> {
        let directory = context.replica.consensus.directory();
        match &self.identity {
            Identity::Agent { id, .. } => {
                let settings = directory.introspection_by(id, audience)?;
                Some(Access::Serves(Enforcement::of(settings, Checks::OF_AGENT)))
            }
            Identity::Service { .. } => {
                let principal = directory.principal(self.key.as_ref()?)?;
                if audience.is_for_assertions()
                    || audience.is_for_checks()
                    || !directory.serves(&principal, audience)
                {
                    return None;
                }
                Some(match &principal {
                    Principal::Service(service) if service.gateway.is_none() => {
                        Access::Serves(Enforcement::of(service.introspection, Checks::OF_SERVICE))
                    }
                    _ => Access::Inspects,
                })
            }
            _ => Some(Access::Inspects),
        }
    }

    /// Returns the first audience that the client serves, and the client's setting for recording
    /// calls; `None` if it serves no audience. When the client sends a malformed token, or a token
    /// for someone else's audience, the call is logged under this audience.
    pub(super) fn first_audience(
        &self,
        context: &OauthContext,
    ) -> Option<(Audience, IntrospectedCalls)> {
        let directory = context.replica.consensus.directory();
        let (audience, settings) = match &self.identity {
            Identity::Agent { id, .. } => {
                let audience = directory.first_audience_of(id)?;
                let settings = directory.introspection_by(id, &audience)?;
                (audience, settings)
            }
            _ => match directory.principal(self.key.as_ref()?)? {
                Principal::Service(service) => {
                    (service.audiences.first()?.clone(), service.introspection)
                }
                _ => return None,
            },
        };
        Some((audience, settings.calls.unwrap_or_default()))
    }
}
