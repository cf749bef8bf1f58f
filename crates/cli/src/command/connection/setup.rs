//! What to configure at a connection's provider.

use std::path::Path;

use chancery_admin::{Failure, plain::plain_lines, shell::shell_word};
use chancery_client::{Client, v1};
use chancery_connection::{
    assertion_audience,
    provider::{Kind, Settings},
};
use chancery_provision::discovery::{NOT_PUBLIC_REMEDY, is_private, settings};
use serde::Serialize;
use serde_json::{Value, json};

use crate::output::{Output, print};

/// Instructions for configuring a connection's provider of short-lived credentials.
#[derive(Debug, Serialize)]
pub struct Setup {
    /// The claims to trust, if the provider accepts assertions.
    #[serde(flatten)]
    claims: Option<Claims>,
    /// The trust policy of an IAM role.
    #[serde(skip_serializing_if = "Option::is_none")]
    trust_policy: Option<Value>,
    steps: Vec<String>,
}

/// The claims of a gateway's JWT assertions, which the provider must be configured to trust.
#[derive(Debug, Serialize)]
struct Claims {
    issuer: String,
    audience: String,
    /// The pattern of all agents' SPIFFE IDs.
    subject: String,
}

impl Setup {
    /// Builds the provider set-up instructions from the cluster's settings. Returns `None` if the
    /// connection has no provider that this build knows, or has an account, which needs no set-up.
    pub async fn read(client: &Client, spec: &v1::ConnectionSpec) -> Result<Option<Self>, Failure> {
        let Some(Ok(provider)) = spec.provider.as_ref().map(Settings::parse) else {
            return Ok(None);
        };
        if provider.kind == Kind::Account {
            return Ok(None);
        }
        let cluster = settings(client).await?;
        let claims = Claims {
            issuer: cluster.issuer_url,
            audience: assertion_audience(&spec.name),
            subject: format!("spiffe://{}/*", cluster.trust_domain),
        };
        Ok(Some(Self::of(&spec.name, &provider, claims)))
    }

    fn of(name: &str, provider: &Settings, claims: Claims) -> Self {
        let get = |setting| provider.get(setting).unwrap_or_default();
        let mut steps = match provider.kind {
            Kind::Aws => vec![
                format!(
                    "Register the issuer: aws iam create-open-id-connect-provider --url {} \
                     --client-id-list {}",
                    shell_word(Path::new(&claims.issuer)),
                    claims.audience
                ),
                format!(
                    "Give the role {} the trust policy below. Narrow `sub` to admit fewer agents.",
                    get("role-arn")
                ),
            ],
            Kind::GitHubApp => vec![format!(
                "Install the App on {}, for the repositories that agents need, with at least these \
                 permissions: {}",
                get("account"),
                get("permissions")
            )],
            Kind::OAuth => vec![format!(
                "Allow the client {} to use the client credentials grant at {}",
                get("client-id"),
                provider.token_url()
            )],
            Kind::Account => Vec::new(),
            Kind::OpenAi => vec![format!(
                "Give the workload identity provider {} this issuer and audience, and map the \
                 agents' subjects to the service account {}.",
                get("identity-provider-id"),
                get("service-account-id")
            )],
            Kind::Anthropic => vec![format!(
                "Register the issuer with OIDC discovery, because an uploaded JWKS is not \
                 refreshed. Make the federation rule {} match this audience and the agents' \
                 subjects.",
                get("federation-rule-id")
            )],
        };
        let claims = (!provider.kind.has_secret()).then_some(claims);
        if claims.is_some() {
            let publish = "Serve the JWKS at the issuer URL: chancery discovery publish \
                           DESTINATION --watch";
            steps.insert(0, publish.to_owned());
        }
        steps.push(format!(
            "Test it: chancery connection test {name} --agent AGENT"
        ));
        let aws = claims.as_ref().filter(|_| provider.kind == Kind::Aws);
        Self {
            trust_policy: aws.map(|claims| trust_policy(get("role-arn"), claims)),
            claims,
            steps,
        }
    }

    /// Prints the instructions below a table, and warns if the provider cannot reach the issuer.
    pub fn print(&self, output: Output) -> Result<(), Failure> {
        if !output.is_json() {
            print(&plain_lines(&self.text()))?;
        }
        if let Some(Claims { issuer, .. }) = &self.claims
            && is_private(issuer)
        {
            output.note_always(&format!(
                "warning: the issuer URL {issuer} is not public, so the provider cannot fetch the \
                 JWKS: {NOT_PUBLIC_REMEDY}"
            ));
        }
        Ok(())
    }

    fn text(&self) -> String {
        let mut lines = vec!["\nConfigure at the provider:".to_owned()];
        if let Some(claims) = &self.claims {
            lines.push(format!("  issuer    {}", claims.issuer));
            lines.push(format!("  audience  {}", claims.audience));
            lines.push(format!(
                "  subject   {} (the agent's SPIFFE ID)\n",
                claims.subject
            ));
        }
        let steps = (1..).zip(&self.steps);
        lines.extend(steps.map(|(number, step)| format!("  {number}. {step}")));
        lines.extend(self.trust_policy.iter().map(|it| format!("\n{it:#}")));
        lines.join("\n")
    }
}

/// Builds the IAM trust policy that lets one connection's assertions assume the role `role_arn`.
fn trust_policy(role_arn: &str, claims: &Claims) -> Value {
    let account = role_arn.split_once(":role/").map_or(role_arn, |it| it.0);
    let issuer = claims.issuer.trim_start_matches("https://");
    json!({
        "Version": "2012-10-17",
        "Statement": [{
            "Effect": "Allow",
            "Principal": { "Federated": format!("{account}:oidc-provider/{issuer}") },
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {
                "StringEquals": { (format!("{issuer}:aud")): claims.audience },
                "StringLike": { (format!("{issuer}:sub")): claims.subject },
            },
        }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trust_policy_names_the_issuer_with_its_path_and_requires_the_audience() {
        let claims = Claims {
            issuer: "https://id.example/prod".to_owned(),
            audience: assertion_audience("aws"),
            subject: "spiffe://example.org/*".to_owned(),
        };
        let policy = trust_policy("arn:aws-cn:iam::123:role/team/agents", &claims);
        let statement = &policy["Statement"][0];
        assert_eq!(
            statement["Principal"]["Federated"],
            "arn:aws-cn:iam::123:oidc-provider/id.example/prod"
        );
        assert_eq!(
            statement["Condition"],
            json!({
                "StringEquals": { "id.example/prod:aud": "urn:chancery:gateway:aws" },
                "StringLike": { "id.example/prod:sub": "spiffe://example.org/*" },
            })
        );
    }
}
