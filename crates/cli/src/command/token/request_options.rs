//! The options that describe a requested token.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
};

use chancery_admin::{Failure, caller::agent_id, http_rule::HttpRule, time::DurationArg};
use chancery_client::{Client, DpopKey, ToolLimit, v1};
use chancery_files::read_secret;
use clap::{ArgAction, Args};
use sha2::{Digest, Sha256};

/// What a token is to allow, besides its audience and scopes.
#[derive(Debug, Clone, Args)]
pub struct TokenRequestArgs {
    /// Lifetime of the token, such as `2m` [default: the cluster's `ttl` setting]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<DurationArg>,
    /// Request a bearer token, which anyone who holds it can use [default: the token is bound to
    /// the agent's client certificate]
    #[arg(long)]
    pub bearer: bool,
    /// Name or SPIFFE ID of an agent that may exchange the token to act on its subject's behalf
    #[arg(long, value_name = "AGENT")]
    may_act: Option<String>,
    /// Tenant that the token is for, if the agent has `--any-tenant` [default: the tenant of the agent
    /// or of the subject token]
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Restrict the token to these tool calls, such as `pay.send(amount<=100,currency=EUR|USD)`;
    /// repeat for more
    #[arg(long = "tool", value_name = "CALLS")]
    tools: Vec<ToolLimit>,
    /// For a connection: restrict the token to this HTTP rule, such as 'GET /repos/acme/'; repeat
    /// for more
    #[arg(long = "rule", value_name = "RULE")]
    rules: Vec<HttpRule>,
    #[command(flatten)]
    request: RequestArgs,
    /// Make the token single-use; the service must redeem it (`chancery token redeem`). Requires
    /// --request
    #[arg(long, requires = "request")]
    once: bool,
}

/// One request.
#[derive(Debug, Clone, Args)]
pub struct RequestArgs {
    /// The single request that the token is for: a method, such as POST, and a URL or other target
    /// name
    #[arg(long, num_args = 2, action = ArgAction::Set, value_names = ["METHOD", "TARGET"])]
    request: Option<Vec<String>>,
    /// File with the body of the request given in --request [default: an empty body]
    #[arg(long, value_name = "FILE", requires = "request")]
    body: Option<PathBuf>,
}

impl RequestArgs {
    pub fn transaction(&self) -> Result<Option<v1::Transaction>, Failure> {
        let Some([method, target]) = self.request.as_deref() else {
            return Ok(None);
        };
        check_method(method, target)?;
        let mut hash = Sha256::new();
        if let Some(body) = &self.body {
            hash_file(body, &mut hash).map_err(|error| {
                Failure::local(format_args!("`{}` cannot be read: {error}", body.display()))
                    .next("set --body to a readable file that contains the request body")
            })?;
        }
        Ok(Some(v1::Transaction {
            method: method.clone(),
            target: target.clone(),
            body_sha256: hash.finalize().to_vec(),
            single_use: false,
        }))
    }
}

/// Detects a swapped method and target, or an HTTP method in the wrong case. Methods and tool names
/// are case-sensitive.
pub fn check_method(method: &str, target: &str) -> Result<(), Failure> {
    let upper = method.to_ascii_uppercase();
    let is_http = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"].contains(&&*upper);
    if method.contains("://") {
        return Err(Failure::usage("the HTTP method must come before the URL")
            .next(format_args!("write: {target} {method}")));
    }
    if is_http && method != upper {
        return Err(Failure::usage(format_args!(
            "the HTTP method must be in upper case: `{upper}`"
        ))
        .next(format_args!("write {upper} instead of {method}")));
    }
    Ok(())
}

fn hash_file(file: &Path, hash: &mut Sha256) -> io::Result<()> {
    let mut reader = BufReader::new(File::open(file)?);
    loop {
        let part = reader.fill_buf()?;
        if part.is_empty() {
            return Ok(());
        }
        hash.update(part);
        let length = part.len();
        reader.consume(length);
    }
}

impl TokenRequestArgs {
    /// Returns a client that mints tokens for the `--tenant`, or `client` unchanged if that option
    /// is absent. The tenant is set on the client because the SDK's requests have no field for it.
    pub fn minting(&self, client: Client) -> Client {
        self.tenant
            .as_ref()
            .map(|it| client.for_tenant(it))
            .unwrap_or(client)
    }

    /// The request for a token with this audience and these scopes.
    pub async fn request(
        &self,
        client: &Client,
        audience: &str,
        scopes: &[String],
    ) -> Result<v1::MintRequest, Failure> {
        let ttl = self.ttl.map(|ttl| ttl.whole_seconds("--ttl"));
        let ttl = match ttl.transpose()? {
            // In the request, 0 stands for the cluster's default.
            Some(0) => {
                return Err(Failure::usage("--ttl cannot be 0")
                    .next("give at least 1s, or leave --ttl out to use the cluster's default"));
            }
            ttl => ttl.unwrap_or(0),
        };
        let may_act = match &self.may_act {
            Some(name) => agent_id(client, name).await?,
            None => String::new(),
        };
        let transaction = self.request.transaction()?;
        Ok(v1::MintRequest {
            audience: audience.to_owned(),
            scopes: scopes.to_vec(),
            ttl_seconds: u32::try_from(ttl).map_err(|_| Failure::usage("--ttl is too long"))?,
            bearer: self.bearer,
            may_act,
            tenant: self.tenant.clone(),
            tool_calls: (self.tools.iter().map(|calls| calls.0.clone()))
                .chain(self.rules.iter().map(|rule| rule.0.clone()))
                .collect(),
            transaction: transaction.map(|transaction| v1::Transaction {
                single_use: self.once,
                ..transaction
            }),
            ..v1::MintRequest::default()
        })
    }
}

/// The key that tokens are bound to in place of a certificate.
#[derive(Debug, Clone, Args)]
pub struct DpopKeyArgs {
    /// PEM file with a P-256 private key to bind the token to (`DPoP`), instead of your client
    /// certificate
    ///
    /// Use this for services behind a proxy that terminates TLS. Create the `DPoP` header for each
    /// request with `chancery token proof`.
    #[arg(long, value_name = "FILE", conflicts_with = "bearer")]
    dpop_key: Option<PathBuf>,
}

impl DpopKeyArgs {
    pub fn read(&self) -> Result<Option<DpopKey>, Failure> {
        self.dpop_key.as_deref().map(dpop_key).transpose()
    }
}

pub fn dpop_key(file: &Path) -> Result<DpopKey, Failure> {
    let text = read_secret(file).map_err(Failure::local)?;
    DpopKey::from_pem(&text).map_err(|error| {
        Failure::of_file(file, error).next(
            "create a suitable key with `chancery agent key DIR`, which writes DIR/identity.key",
        )
    })
}
