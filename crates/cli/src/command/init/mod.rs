//! `chancery init`, on the operator's machine: creates a cluster. It generates the root CA, the
//! first operator's profile and the first node's join bundle.

mod by_token;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chancery_admin::{
    Failure,
    profile::{self, write_identity},
    time::DurationArg,
};
use chancery_admission::{
    Admission, Bootstrap, BootstrapSettings, FirstOperator, NewRoot, NodeRequest, SubjectName,
};
use chancery_client::{ClusterId, ClusterPin, Identity};
use chancery_credential::{Lineage, NodeNumber, PrincipalName, Revision};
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
    /// names. With a join token, the node's own host is always included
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
    fn settings(&self, trust_domain: &str, issuer_url: &str) -> Result<BootstrapSettings, Failure> {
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
    ("lineage", "/lineage"),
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
    if args.request.is_none() {
        return by_token::run(args, output).await;
    }
    let admission = create_cluster(args, SystemTime::now())?;
    output.record(
        &InitView {
            lineage: admission.lineage.to_string(),
            trust_domain: admission.trust_domain.to_string(),
            node: admission.node.0,
            name: admission.name.to_string(),
            peer_key_thumbprint: admission.peer_key.thumbprint().to_string(),
            server_key_thumbprint: admission.server_key()?.thumbprint().to_string(),
            admission: admission_path(args, &admission.name),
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
        admission_path(args, &admission.name).display(),
        args.profile.display(),
        args.ca.display(),
    ));
    Ok(())
}

/// Creates a cluster from the join request file in `args`.
pub fn create_cluster(args: &InitArgs, now: SystemTime) -> Result<Admission, Failure> {
    let settings = args.checked_settings()?;
    let request = NodeRequest::read(&args.request.clone().unwrap_or_default())?;
    let new = generate_root(args, &settings, request.name(), now)?;
    store_cluster(args, settings, &new, &request, &args.names, now)
}

impl InitArgs {
    fn checked_settings(&self) -> Result<BootstrapSettings, Failure> {
        self.settings.settings(&self.trust_domain, &self.issuer_url)
    }
}

/// Checks that the CA, profile and bundle paths are unused, and generates the root CA in memory.
fn generate_root(
    args: &InitArgs,
    settings: &BootstrapSettings,
    node: &PrincipalName,
    now: SystemTime,
) -> Result<NewRoot, Failure> {
    for path in [&args.ca, &args.profile, &admission_path(args, node)] {
        must_be_free(path)?;
    }
    let trust_domain = settings.checked()?.trust_domain;
    Ok(NewRoot::generate(
        &trust_domain,
        &args.key_storage.storage()?,
        now,
    )?)
}

/// Writes the root CA, the profile and the join bundle. Everything else that can fail comes first.
fn store_cluster(
    args: &InitArgs,
    settings: BootstrapSettings,
    new: &NewRoot,
    request: &NodeRequest,
    names: &[SubjectName],
    now: SystemTime,
) -> Result<Admission, Failure> {
    let trust_domain = settings.checked()?.trust_domain;
    let root = &new.root;
    let operator = Identity::generate().map_err(Failure::local)?;
    let admission = Admission {
        lineage: random_cluster_id(1)?,
        trust_domain,
        node: NodeNumber(1),
        name: request.name().clone(),
        api_address: request.api_address().to_owned(),
        peer_address: request.peer_address().to_owned(),
        peer_key: request.peer_key().clone(),
        server_certificate_chain: root.sign(request, names, now)?,
        root_certificate: root.certificate_pem().to_owned(),
        peers: Vec::new(),
        as_of: Revision(0),
        bootstrap: Some(Bootstrap {
            settings,
            operators: vec![FirstOperator {
                name: args.operator.clone(),
                public_keys: vec![operator.public_key().to_vec()],
            }],
        }),
        readmitted: false,
    };
    new.store(&args.ca)?;
    write_identity(&args.profile, &operator)?;
    let endpoints = [admission.api_address.clone()];
    profile::create(&args.profile, &endpoints, root.certificate_pem())?;
    let pin = ClusterPin::new(ClusterId(admission.lineage));
    profile::write_pin(&args.profile, &pin)?;
    admission.write_new(&admission_path(args, request.name()))?;
    Ok(admission)
}

fn admission_path(args: &InitArgs, name: &PrincipalName) -> PathBuf {
    args.admission
        .clone()
        .unwrap_or_else(|| format!("{name}.admission.json").into())
}

fn must_be_free(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_err() {
        return Ok(());
    }
    Err(
        Failure::local(format_args!("`{}` already exists", path.display())).next(
            "`chancery init` never overwrites files: choose other paths, or move the \
                 existing files away",
        ),
    )
}

/// Generates the cluster ID for a restore. Its generation is a timestamp, so the later of two
/// restores from one cluster is newer; verifiers never switch to an older ID.
///
/// The timestamp has whole seconds, so this waits for the next second to begin. Consecutive restores
/// then differ, and every earlier record is older than the timestamp, which the exporter relies on.
pub fn next_cluster_id(former: u64) -> Result<Lineage, Failure> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let next_second = now.as_secs().saturating_add(1);
    std::thread::sleep(Duration::from_secs(next_second).saturating_sub(now));
    random_cluster_id(next_second.max(former.saturating_add(1)))
}

/// Generates a random cluster ID with this generation.
fn random_cluster_id(generation: u64) -> Result<Lineage, Failure> {
    let mut random = [0; 8];
    getrandom::fill(&mut random).map_err(|error| {
        Failure::local(format_args!(
            "the operating system's random number generator failed: {error}"
        ))
    })?;
    Ok(Lineage {
        generation,
        random: u64::from_be_bytes(random),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_restore_gets_a_newer_generation_that_separates_earlier_from_later_records() {
        let generations = [(); 2].map(|()| {
            let before = SystemTime::now();
            let generation = next_cluster_id(1).unwrap().generation;
            let restored_at = UNIX_EPOCH + Duration::from_secs(generation);
            assert!(before < restored_at && restored_at <= SystemTime::now());
            generation
        });
        assert!(generations[0] < generations[1]);
    }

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
