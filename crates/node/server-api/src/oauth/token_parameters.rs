//! The parameters of a request to the token endpoint.

use chancery_credential::{
    Algorithm, Audience, AudiencePattern, KeyId, OwnerName, Restrictions, Scopes, SpiffeId,
    ToolCalls,
};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_minting::tokens::{Bearer, TokenRequest};
use chancery_wire::reasons::ReasonCode;
use tonic::{Code, Status};

use super::{
    OauthContext, authorization_details,
    client::invalid_client,
    defaults::{as_granted, only_audience, scopes_for},
    form::invalid,
    narrowing::refuse_ignored,
    request::OauthRequest,
};
use crate::tokens::{dpop, dpop::HTTP_HEADER, exchange::SubjectDefaults};

pub(super) const ACCESS_TOKEN: &str = "urn:ietf:params:oauth:token-type:access_token";

/// What a request says about the token that it wants.
pub(super) struct TokenParameters {
    audience: Option<Audience>,
    scopes: Option<Scopes>,
    /// The tool calls to restrict the token to; empty if the request adds no such restriction.
    tool_calls: Vec<ToolCalls>,
    /// The agent that may exchange the token.
    may_act: Option<SpiffeId>,
    tenant: Option<OwnerName>,
    /// The key of the request's DPoP proof (RFC 9449).
    key: Option<KeyId>,
}

impl TokenParameters {
    /// Parses the requested token's parameters, and verifies any DPoP proof. Take the grant type's
    /// own parameters first: leftover parameters that would restrict the token are refused.
    pub(super) fn read(request: &mut OauthRequest) -> Result<Self, Status> {
        let resource = request.form.take("resource");
        let audience = request.form.take("audience");
        if let (Some(resource), Some(audience)) = (&resource, &audience)
            && resource != audience
        {
            return Err(invalid_target(
                "`resource` and `audience` name different services",
                "send either `resource` or `audience`: a token can have only one audience",
            ));
        }
        let audience = resource.or(audience);
        let audience = audience.map(|audience| audience.parse()).transpose();
        let audience = audience.map_err(|error: chancery_credential::AudienceError| {
            invalid_target(
                format!("`resource` or `audience` cannot be parsed: {error}"),
                "set `resource` to the URL of the service that the token is for",
            )
        })?;
        let scopes = request.form.take("scope").map(|scopes| scopes.parse());
        let scopes = scopes
            .transpose()
            .map_err(|error: chancery_credential::ScopeError| {
                let remedy = "separate the scopes with single spaces";
                let message = format!("`scope` cannot be parsed: {error}");
                refuse(
                    Code::InvalidArgument,
                    ReasonCode::INVALID_SCOPE,
                    message,
                    remedy,
                )
            })?;
        let details = request.form.take(authorization_details::PARAMETER);
        let tool_calls = match (details, &*request.form.take_tools()) {
            (None, []) => Vec::new(),
            (Some(details), []) => authorization_details::parse(&details)?,
            (None, texts) => authorization_details::of_limits(texts)?,
            (Some(_), _) => {
                let message = "the request has both `tool` and `authorization_details`";
                return Err(invalid(message, "send only one of them"));
            }
        };
        let may_act = request.form.take("may_act");
        let may_act = may_act.map(|name| next_agent(&request.context, &name));
        let may_act = may_act.transpose()?;
        let tenant = request
            .form
            .take("tenant")
            .map(|name| name.parse())
            .transpose();
        let tenant = tenant.map_err(|error| {
            invalid(
                format!("`tenant` cannot be parsed: {error}"),
                "send the name of a tenant",
            )
        })?;
        let kind = request.form.take("requested_token_type");
        if kind.is_some_and(|kind| kind != ACCESS_TOKEN && !kind.ends_with(":jwt")) {
            return Err(invalid(
                "`requested_token_type` names a type that this server does not issue",
                "omit `requested_token_type`, or request an access token",
            ));
        }
        refuse_ignored(request.form.names())?;
        let mut proofs = request.headers.get_all("dpop").iter();
        let proof = proofs.next();
        if proofs.next().is_some() {
            // RFC 9449 §4.3.
            return Err(refuse(
                Code::InvalidArgument,
                ReasonCode::INVALID_DPOP_PROOF,
                "the request has more than one DPoP proof",
                "send only one `DPoP` header",
            ));
        }
        // A header that is not text becomes an empty proof, which is refused.
        let proof = proof.map(|proof| proof.to_str().unwrap_or_default());
        let key = proof.map(|proof| {
            dpop::verify_for_cluster(&request.context.replica, HTTP_HEADER, proof, None)
        });
        Ok(Self {
            audience,
            scopes,
            tool_calls,
            may_act,
            tenant,
            key: key.transpose()?,
        })
    }

    /// Builds the token request. Omitted parameters default to those of the subject token or the
    /// agent's grants. `until` is the latest allowed expiry in Unix seconds, or 0 for no limit, as
    /// in [`TokenRequest`].
    pub(crate) fn requested(
        &self,
        context: &OauthContext,
        caller: &Caller,
        defaults: SubjectDefaults,
        until: u64,
    ) -> Result<TokenRequest, Status> {
        let directory = context.replica.consensus.directory();
        let now_s = context.replica.now_s();
        let agent = context.replica.agent_of(caller).ok_or_else(|| {
            let remedy = "ask a registrar whether the client's key was replaced";
            invalid_client("the client's key no longer belongs to an agent", remedy)
        })?;
        let defaults = match &self.audience {
            Some(named) => defaults.at(named),
            None => defaults,
        };
        let audience = match (&self.audience, defaults.audience) {
            (Some(named), Some(subject)) => {
                Some(named.spelt_as_in([&AudiencePattern::from(subject)]))
            }
            (Some(named), None) => Some(as_granted(named, &agent, directory, now_s)),
            (None, subject) => subject,
        };
        let audience = audience.or_else(|| only_audience(&agent, directory, now_s));
        let audience = audience.ok_or_else(|| {
            invalid_target(
                "the request names no audience, and there is no default because the agent's \
                 grants do not name exactly one audience",
                "add `resource` with the URL of the service",
            )
        })?;
        let scopes = self.scopes.clone().or(defaults.scopes);
        let scopes = match scopes {
            Some(scopes) => scopes,
            None if audience.is_for_checks() => Scopes::default(),
            None => match scopes_for(&audience, &agent, directory, now_s) {
                Some(scopes) if scopes.is_empty() => return Err(no_scope()),
                scopes => scopes.unwrap_or_default(),
            },
        };
        let bearer = match (self.key, caller.certificate) {
            (Some(_), _) => Bearer::No,
            (None, Some(_)) if defaults.is_bound => Bearer::No,
            (None, Some(_)) => Bearer::AsGranted,
            (None, None) => Bearer::Yes,
        };
        Ok(TokenRequest {
            audience,
            scopes,
            ttl_seconds: 0,
            until,
            tenant: self.tenant.clone(),
            bearer,
            // Prefer ES256, which more verifiers support.
            algorithm: Algorithm::Es256,
            narrowed: Restrictions {
                key: self.key,
                may_act: self.may_act.clone(),
                tool_calls: self.tool_calls.clone(),
                ..Restrictions::default()
            },
        })
    }
}

fn next_agent(context: &OauthContext, name: &str) -> Result<SpiffeId, Status> {
    let id = match name.starts_with("spiffe://") {
        true => name.parse().ok(),
        false => context.replica.agent_named(name),
    };
    id.ok_or_else(|| {
        invalid(
            "`may_act` is not the name or SPIFFE ID of an agent",
            "set `may_act` to the agent that may exchange the token, such as `researcher`",
        )
    })
}

fn no_scope() -> Status {
    refuse(
        Code::InvalidArgument,
        ReasonCode::INVALID_SCOPE,
        "the request names no scope, and the grant for this audience has only wildcard scopes, so \
         there is no default",
        "add `scope` with the scopes that you need",
    )
}

pub(super) fn invalid_target(message: impl Into<String>, remedy: &str) -> Status {
    refuse(
        Code::InvalidArgument,
        ReasonCode::INVALID_TARGET,
        message,
        remedy,
    )
}
