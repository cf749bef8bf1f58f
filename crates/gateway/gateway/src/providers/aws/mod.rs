//! AWS: an STS session for each agent, from `AssumeRoleWithWebIdentity`.

mod calls;
mod sign;

use aws_credential_types::Credentials;
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use chancery_connection::{Refusal, provider::Settings};
use chancery_credential::SpiffeId;
use http::{HeaderMap, Response, request::Builder};
use serde::Deserialize;

pub(crate) use self::{
    calls::Call,
    sign::{Scope, payload_hash},
};
use super::{CredentialRequest, FetchedCredential, ProviderError, Source, with_form};

pub(super) struct Sts {
    role: String,
    session_policy: Option<String>,
    /// The prefix of the SPIFFE IDs in this cluster's trust domain.
    own_prefix: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Success {
    assume_role_with_web_identity_result: Session,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Session {
    credentials: Keys,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keys {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    expiration: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorResponse {
    error: ErrorDetail,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorDetail {
    code: String,
    message: String,
}

impl Sts {
    pub(super) fn new(settings: &Settings, trust_domain: &str) -> Self {
        Self {
            role: settings.get("role-arn").unwrap_or_default().to_owned(),
            session_policy: settings.get("session-policy").map(str::to_owned),
            own_prefix: format!("spiffe://{trust_domain}/"),
        }
    }

    /// The agent's name, with `+` for `/`. A name that STS would refuse, or one from another trust
    /// domain, ends in `=` and a hash. No SPIFFE ID has either character, so names stay distinct.
    fn session_name(&self, agent: &SpiffeId) -> String {
        let name = agent.path().trim_start_matches('/').replace('/', "+");
        if agent.as_str().starts_with(&self.own_prefix) && (2..=64).contains(&name.len()) {
            return name;
        }
        let hash = hex::encode(digest(&SHA256, agent.as_str().as_bytes()));
        format!("{name:.39}={hash:.24}")
    }
}

impl Source for Sts {
    fn request(
        &self,
        post: Builder,
        requested: &CredentialRequest<'_>,
    ) -> Result<(Builder, String), Refusal> {
        let name = self.session_name(requested.agent);
        let form = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("Version", "2011-06-15"),
            ("RoleArn", &self.role),
            ("RoleSessionName", &name),
            ("WebIdentityToken", requested.assertion),
        ];
        let policy = self.session_policy.as_deref().map(|it| ("Policy", it));
        Ok(with_form(post, form.into_iter().chain(policy)))
    }

    fn answer(&self, body: &[u8]) -> Option<FetchedCredential> {
        answer(body)
    }

    fn problem(&self, response: &Response<Bytes>) -> ProviderError {
        // The request has failed in any case. An unreadable body only loses the hint.
        let read = quick_xml::de::from_reader::<_, ErrorResponse>(response.body().as_ref());
        let ErrorDetail { code, message } = read.unwrap_or_default().error;
        let hint = match code.as_str() {
            "AccessDenied" => {
                "check the role-arn, and that the role's trust policy allows this agent"
            }
            "InvalidIdentityToken" => {
                "check that IAM has an OIDC provider with this cluster's issuer and the \
                 connection's audience, and that the published JWKS is current"
            }
            "ExpiredTokenException" => "check the clocks of the cluster's nodes",
            "RegionDisabledException" => "activate STS in this region, or choose another",
            _ => "check the connection's role-arn and region",
        };
        let is_temporary = matches!(
            &*code,
            "IDPCommunicationError" | "Throttling" | "RequestLimitExceeded"
        );
        ProviderError {
            code,
            detail: message,
            hint,
            is_temporary,
            default_wait: None,
        }
    }

    fn describe(&self, agent: &SpiffeId, _: &str) -> String {
        format!("an STS session named `{}`", self.session_name(agent))
    }
}

pub(super) fn answer(body: &[u8]) -> Option<FetchedCredential> {
    let success: Success = quick_xml::de::from_reader(body).ok()?;
    let keys = success.assume_role_with_web_identity_result.credentials;
    let mut answer =
        FetchedCredential::until(keys.session_token.trim().to_owned(), keys.expiration.trim())?;
    let (id, secret) = (keys.access_key_id.trim(), keys.secret_access_key.trim());
    let token = Some(answer.token.to_string());
    answer.aws_keys = Some(Credentials::new(id, secret, token, None, "chancery"));
    Some(answer)
}

/// Whether a response says that the session has ended. AWS does not use the status 401 for that.
pub(super) fn is_expired(headers: &HeaderMap) -> bool {
    (headers.get("x-amzn-errortype")).is_some_and(|it| it.as_bytes().starts_with(b"ExpiredToken"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_policy_is_sent_to_sts() {
        let sts = Sts {
            role: String::new(),
            session_policy: Some("{}".to_owned()),
            own_prefix: String::new(),
        };
        let requested = CredentialRequest {
            agent: &"spiffe://own/a".parse().unwrap(),
            narrowing: "",
            assertion: "",
        };
        let (_, form) = sts.request(Builder::new(), &requested).unwrap();
        assert!(form.ends_with("&Policy=%7B%7D"), "{form}");
    }

    /// <https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRoleWithWebIdentity.html>
    #[test]
    fn session_names_are_valid_and_distinct() {
        let sts = Sts {
            role: String::new(),
            session_policy: None,
            own_prefix: "spiffe://own/".to_owned(),
        };
        let long = format!("own/{0}/{0}", "a".repeat(40));
        let ids = [
            "own/triage",
            "other/triage",
            "own/a",
            "own/a/b",
            "own/a.b",
            &long,
            &format!("{long}b"),
        ];
        let names = ids.map(|id| sts.session_name(&format!("spiffe://{id}").parse().unwrap()));
        assert_eq!(names[0], "triage");
        for (index, name) in names.iter().enumerate() {
            assert!(
                (2..=64).contains(&name.len()) && !names[..index].contains(name),
                "{name}"
            );
            assert!(
                name.chars()
                    .all(|it| it.is_ascii_alphanumeric() || "_+=,.@-".contains(it))
            );
        }
    }
}
