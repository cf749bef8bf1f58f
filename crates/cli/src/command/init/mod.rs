//! `chancery init`, on the operator's machine: creates a cluster. It generates the root CA, the
//! first operator's profile and the first node's join bundle.

mod by_token;

use std::{path::PathBuf, time::SystemTime};

use chancery_admin::{Failure, time::DurationArg};
use chancery_admission::{BootstrapSettings, SubjectName};
use chancery_credential::PrincipalName;
use chancery_provision::cluster::NewCluster;
use clap::Args;
use serde::Serialize;

use super::node::invitation::InviteeArgs;
use crate::{
    key_storage::KeyStorageArgs,
    output::{Column, Output},
};

/// Arguments of `init`.
#[derive(Debug, Clone, Args)]
pub struct InitArgs {
    #[command(flatten)]
    pub node: InviteeArgs,
    /// Instead of a join token: the first node's join request, created by `chancery node request`
    #[arg(long, value_name = "FILE", required_unless_present = "name", conflicts_with_all = ["name", "host", "api", "peer", "valid_for"], requires = "names")]
    pub request: Option<PathBuf>,
    /// DNS name or IP address to include in the node's server certificate. Repeat for several
    /// names. The issuer URL's host is always included. The node's own host is also included if you
    /// use a join token
    #[arg(long = "san", value_name = "NAME")]
    pub names: Vec<SubjectName>,
    /// Trust domain in every agent's SPIFFE ID, such as example.org. It cannot be changed later
    #[arg(long, value_name = "DOMAIN")]
    pub trust_domain: String,
    /// HTTPS URL to use as the `iss` claim of every token, without a trailing slash
    #[arg(long, value_name = "URL")]
    pub issuer_url: String,
    /// Name of the first operator, such as alice
    #[arg(long, value_name = "NAME")]
    pub operator: PrincipalName,
    /// New directory for the root CA's private key. Do not store it on a node
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    pub ca: PathBuf,
    /// New directory for the first operator's key and profile
    #[arg(long, value_name = "DIR", default_value = "chancery-profile")]
    pub profile: PathBuf,
    /// File to write the node's join bundle to [default: NAME.admission.json, after the node's
    /// name]
    #[arg(long, value_name = "FILE")]
    pub admission: Option<PathBuf>,
    /// For the keys of both roots
    #[command(flatten)]
    pub key_storage: KeyStorageArgs,
    #[command(flatten)]
    pub settings: SettingsArgs,
}

/// The replicated settings that can be chosen when the cluster is created.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Settings (change them later with `chancery settings set`)")]
pub struct SettingsArgs {
    /// Duration of a node's read lease: the maximum age of the state that a node serves requests
    /// from [default: 2s]
    #[arg(long, value_name = "DURATION")]
    freshness: Option<DurationArg>,
    /// How often signing keys are rotated [default: 1h]
    #[arg(long, value_name = "DURATION")]
    epoch: Option<DurationArg>,
    /// Lifetime of a token when the request specifies none [default: 5m]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<DurationArg>,
    /// Maximum lifetime of a token; must be less than 1h [default: 15m]
    #[arg(long, value_name = "DURATION")]
    ttl_cap: Option<DurationArg>,
    /// How long verifiers may cache the JWKS [default: 60s]
    #[arg(long, value_name = "DURATION")]
    jwks_max_age: Option<DurationArg>,
    /// How long an in-process verifier may keep accepting tokens after its revocation data was last
    /// known to be current [default: 5s]
    #[arg(long, value_name = "DURATION")]
    verifier_max_age: Option<DurationArg>,
    /// Allowed clock skew: how far a token's `iat` may be ahead of a verifier's clock [default: 2s]
    #[arg(long, value_name = "DURATION")]
    leeway: Option<DurationArg>,
    /// What a node does when its issuance log cannot keep up with minting: `refuse` to mint, or
    /// `drop` records [default: refuse]
    #[arg(long, value_name = "refuse|drop")]
    records_when_behind: Option<String>,
}

/// Refuses an issuer URL with a trailing slash, which many clients strip before comparing it
/// exactly.
pub fn check_issuer(url: &str) -> Result<(), Failure> {
    if url.ends_with('/') {
        return Err(
            Failure::usage(format_args!("`{url}` ends with a slash")).next(
                "remove the slash; many clients strip it, and would then reject the tokens' \
                 `iss` claim",
            ),
        );
    }
    Ok(())
}

impl SettingsArgs {
    pub fn settings(
        &self,
        trust_domain: &str,
        issuer_url: &str,
    ) -> Result<BootstrapSettings, Failure> {
        check_issuer(issuer_url)?;
        let mut settings = BootstrapSettings::new(trust_domain, issuer_url)?;
        if let Some(duration) = self.freshness {
            settings.freshness_ms = duration.milliseconds("--freshness")?;
        }
        if let Some(duration) = self.verifier_max_age {
            let milliseconds = duration.milliseconds("--verifier-max-age")?;
            (settings.v_default_ms, settings.v_max_ms) = (milliseconds, milliseconds);
        }
        for (given, flag, seconds) in [
            (self.epoch, "--epoch", &mut settings.epoch_s),
            (self.ttl, "--ttl", &mut settings.ttl_default_s),
            (self.ttl_cap, "--ttl-cap", &mut settings.ttl_cap_s),
            (
                self.jwks_max_age,
                "--jwks-max-age",
                &mut settings.jwks_max_age_s,
            ),
            (self.leeway, "--leeway", &mut settings.leeway_s),
        ] {
            if let Some(duration) = given {
                *seconds = duration.whole_seconds(flag)?;
            }
        }
        if let Some(what) = &self.records_when_behind {
            settings.records_when_behind.clone_from(what);
        }
        settings.checked()?;
        Ok(settings)
    }
}

#[derive(Serialize)]
struct InitView {
    lineage: String,
    trust_domain: String,
    node: u64,
    name: String,
    peer_key_thumbprint: String,
    server_key_thumbprint: String,
    admission: PathBuf,
    ca: PathBuf,
    profile: PathBuf,
    operator: String,
}

const COLUMNS: [Column; 10] = [
    ("cluster id", "/lineage"),
    ("trust domain", "/trust_domain"),
    ("node", "/node"),
    ("name", "/name"),
    ("peer key", "/peer_key_thumbprint"),
    ("server key", "/server_key_thumbprint"),
    ("admission", "/admission"),
    ("root", "/ca"),
    ("profile", "/profile"),
    ("operator", "/operator"),
];

pub async fn run(args: &InitArgs, output: Output) -> Result<(), Failure> {
    let Some(request) = &args.request else {
        return by_token::run(args, output).await;
    };
    let cluster = args.cluster()?;
    let join_bundle = cluster.create(request, &args.names, SystemTime::now())?;
    output.record(
        &InitView {
            lineage: join_bundle.cluster_id.to_string(),
            trust_domain: join_bundle.trust_domain.to_string(),
            node: join_bundle.node.0,
            name: join_bundle.name.to_string(),
            peer_key_thumbprint: join_bundle.peer_key.thumbprint().to_string(),
            server_key_thumbprint: join_bundle.server_key()?.thumbprint().to_string(),
            admission: cluster.join_bundle_path(&join_bundle.name),
            ca: args.ca.clone(),
            profile: args.profile.clone(),
            operator: args.operator.to_string(),
        },
        &COLUMNS,
    )?;
    output.note(&format!(
        "\nnext: check that the thumbprints match those that the node printed. Copy the join \
         bundle\n\
         to the node, and run there:\n  chancery join --dir DIR {}\n  chancery serve --config \
         DIR/node.toml\n\
         Then run on this machine:\n  export CHANCERY_PROFILE={}\n  chancery node status\n\
         Do not store `{}` on a node: it contains the root CA's private key.",
        cluster.join_bundle_path(&join_bundle.name).display(),
        args.profile.display(),
        args.ca.display(),
    ));
    Ok(())
}

impl InitArgs {
    pub fn cluster(&self) -> Result<NewCluster, Failure> {
        Ok(NewCluster {
            settings: self
                .settings
                .settings(&self.trust_domain, &self.issuer_url)?,
            operator: self.operator.clone(),
            ca: self.ca.clone(),
            profile: self.profile.clone(),
            join_bundle: self.admission.clone(),
            key_storage: self.key_storage.chooser(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_too_short_read_lease_is_a_usage_error() {
        let args = SettingsArgs {
            freshness: Some("700ms".parse().unwrap()),
            ..SettingsArgs::default()
        };
        let failure = args
            .settings("example.org", "https://issuer.example.org")
            .unwrap_err();
        assert_eq!(failure.kind, chancery_admin::Kind::Usage);
        assert!(
            failure.message.contains("freshness_ms"),
            "{}",
            failure.message
        );
    }
}
