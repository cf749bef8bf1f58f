//! The options that say what a token is to allow.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
};

use chancery_client::{Client, DpopKey, v1};
use chancery_files::read_secret;
use clap::{ArgAction, Args};
use sha2::{Digest, Sha256};

use crate::{caller::agent_id, failure::Failure, span::Span, tool_calls::ToolCalls};

/// What a token is to allow, besides its audience and scopes.
#[derive(Debug, Clone, Args)]
pub struct WantedArgs {
    /// Lifetime of the token [default: the cluster's]
    #[arg(long, value_name = "SPAN")]
    ttl: Option<Span>,
    /// Do not bind it to a certificate: anybody who has the token can use it
    #[arg(long)]
    pub bearer: bool,
    /// Agent that may exchange the token, to act for this one
    #[arg(long, value_name = "AGENT")]
    may_act: Option<String>,
    /// The only calls of tools that it is to allow: `pay.send(amount<=100,currency=EUR|USD)`; repeat the
    /// option for more
    #[arg(long = "tool", value_name = "CALLS")]
    tools: Vec<ToolCalls>,
    #[command(flatten)]
    request: RequestArgs,
    /// Make the token single-use: the service has to redeem it
    #[arg(long, requires = "request")]
    once: bool,
}

/// One request.
#[derive(Debug, Clone, Args)]
pub struct RequestArgs {
    /// The one request that the token is for: its method, and its URL or another name of its target
    #[arg(long, num_args = 2, action = ArgAction::Set, value_names = ["METHOD", "TARGET"])]
    request: Option<Vec<String>>,
    /// File with the body of that request [default: it has none]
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
                    .next("give --body the file with the body of the request")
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

/// Notices a method that stands in the wrong place, or is not written as in a request. Methods of HTTP are
/// compared as they are written, and names of tools too.
pub fn check_method(method: &str, target: &str) -> Result<(), Failure> {
    let upper = method.to_ascii_uppercase();
    let is_http = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"].contains(&&*upper);
    if method.contains("://") {
        return Err(Failure::usage("the method comes before the URL")
            .next(format_args!("write: {target} {method}")));
    }
    if is_http && method != upper {
        return Err(
            Failure::usage(format_args!("requests have the method `{upper}`"))
                .next(format_args!("write {upper} in place of {method}")),
        );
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

impl WantedArgs {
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
                return Err(Failure::usage("--ttl is 0")
                    .next("give at least 1s, or leave it out for the cluster's default"));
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
            tool_calls: self.tools.iter().map(|calls| calls.0.clone()).collect(),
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
    /// Private key (P-256) to bind the token to, in place of your certificate: for services behind a proxy
    /// that ends the TLS connection. `chancery token proof` then makes the header `DPoP` of each request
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
        Failure::local(format_args!("`{}`: {error}", file.display()))
            .next("`chancery agent key DIR` makes such a key: DIR/identity.key")
    })
}
