//! `chancery restore`: creates the first node of a new cluster from a backup.

use std::{
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_admin::{Failure, Notes, key_file::REQUEST_FILE, shell::shell_word, time::Moment};
use chancery_admission::{
    JOIN_BUNDLE_FILE, JoinBundle, NodeKeys, NodeRequest, SubjectName, data_directory,
};
use chancery_backup::{
    Archive, BackupLocation, FirstNode, Restored, Survivor, first_node_after, restore,
    restore_survivor,
};
use chancery_client::{ClusterId, Profile, v1};
use chancery_credential::Revision;
use chancery_provision::{
    bundle::{check_root, load_root},
    cluster::next_cluster_id,
    names,
    node::{CONFIG_FILE, make},
    pool_replica::node_directory,
};
use chancery_server::CLUSTER_VERSION;
use clap::Args;
use serde::Serialize;
use tokio::runtime::Handle;

use super::{
    admin_keys::OperatorArgs,
    backup::{OpenArgs, progress::ProgressLine},
    node::request::RequestArgs,
    profile::{ProfileOutcome, Successor},
};
use crate::{
    node_user::{act_as_new_owner, act_as_owner},
    output::{Column, Output},
};

/// Arguments of `restore`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
The new cluster has the backup's agents, owners, grants, operators, services, settings and audit
log. Tokens and agent certificates from the previous cluster are not valid in it. The new cluster
issues none until you run `chancery resume everything`, because the backup lacks any suspensions
and removals that came after it.

Run this command on the machine that will be the node, or run it elsewhere and move the directory
to that machine. Once the new cluster is in use, never start a node of the previous cluster
again.

If no admin has a profile any more, create one with `chancery operator key`, and give its public
key to --replace-admin-key. `chancery backup verify` lists the admins' names.

To test a backup while the cluster is still running, give the restored node different addresses.
Your profile is then left unchanged.")]
pub struct RestoreArgs {
    /// The backup to restore: a file, `-` for standard input, or `s3://BUCKET/KEY`. It can also be
    /// the directory of a stopped pool replica, which has later changes than any backup
    #[arg(value_name = "LOCATION")]
    place: BackupLocation,
    #[command(flatten)]
    open: OpenArgs,
    #[command(flatten)]
    request: RequestArgs,
    /// DNS name or IP address to include in the node's server certificate. Repeat for several
    /// names. The issuer URL's host and the setting `server-name` are always included
    #[arg(long = "san", value_name = "NAME", required = true)]
    names: Vec<SubjectName>,
    /// Directory with the private key of the previous cluster's root CA, created by `chancery init`
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    #[command(flatten)]
    operators: OperatorArgs,
}

/// The summary of a restored or recovered cluster.
#[derive(Serialize)]
pub struct NewClusterView {
    lineage: String,
    node: u64,
    name: String,
    agents: usize,
    as_of_revision: u64,
    as_of: String,
    cluster_version: u32,
    /// The only operator who may resume the cluster.
    resumed_by: Option<String>,
    /// The admins whose keys were replaced.
    replaced_admins: Vec<String>,
    #[serde(skip)]
    needs_approval: bool,
    /// What to check, if the data of an older release was migrated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<ProfileOutcome>,
}

pub const COLUMNS: [Column; 7] = [
    ("cluster id", "/lineage"),
    ("node", "/node"),
    ("name", "/name"),
    ("agents", "/agents"),
    ("as of revision", "/as_of_revision"),
    ("as of", "/as_of"),
    ("profile", "/profile/summary"),
];

impl NewClusterView {
    pub fn new(admission: &JoinBundle, restored: &Restored, as_of: String) -> Self {
        Self {
            lineage: admission.cluster_id.to_string(),
            node: admission.node.0,
            name: admission.name.to_string(),
            agents: restored.agents,
            as_of_revision: restored.previous.0,
            as_of,
            cluster_version: restored.version,
            resumed_by: restored.resumed_by.as_ref().map(ToString::to_string),
            replaced_admins: (restored.replaced_admins.iter().map(ToString::to_string)).collect(),
            needs_approval: restored.needs_approval,
            warnings: restored.warnings.clone(),
            profile: None,
        }
    }

    /// The steps for the operator once the new cluster's first node runs.
    pub fn next_steps(&self) -> String {
        let (mut steps, version) = (
            format!("{}\n{NEXT}", self.who_resumes()),
            self.cluster_version,
        );
        for warning in &self.warnings {
            steps += &format!("\nwarning: {warning}");
        }
        if !self.replaced_admins.is_empty() {
            let names = self.replaced_admins.join(", ");
            steps += &format!("\nThe previous keys of {names} no longer work.");
        }
        if self.needs_approval && self.replaced_admins.len() == 1 {
            steps += "\nTwo-person approval is still on, so adding a node needs a second admin. If \
                no other admin has a key,\nrun `chancery recover --replace-admin-key` for one before \
                you start this node.";
        }
        if version < CLUSTER_VERSION {
            steps += &format!(
                "\nThe cluster starts at version {version}. Newer features, such as `chancery \
                 export`, may be refused\nuntil you raise it to {CLUSTER_VERSION}:\n  chancery \
                 cluster upgrade"
            );
        }
        steps
    }

    /// A message that says which operators can resume the new cluster, which starts suspended.
    fn who_resumes(&self) -> String {
        match &self.resumed_by {
            Some(name) => format!(
                "The cluster starts suspended. Only operator {name} can resume the cluster, and \
                 until then no other operator can grant access."
            ),
            None => "warning: every responder in the restored data can resume the cluster, even a \
                 responder who was removed later. Block their access to the node until you have \
                 removed them again. --profile lets only that profile's \
                 operator resume the cluster, provided that the operator is a responder with no \
                 owner restriction and no expiry date. If no operator has a key any more, see \
                 --replace-admin-key in `chancery recover --help`."
                .to_owned(),
        }
    }
}

pub async fn run(args: &RestoreArgs, output: Output) -> Result<(), Failure> {
    let (copy, runtime) = (args.clone(), Handle::current());
    let restoring = tokio::task::spawn_blocking(move || copy.restore(&runtime, output.notes()));
    let (mut begun, successor) = restoring.await.map_err(Failure::local)??;
    if let Some(profile) = &args.operators.profile {
        let endpoints = [successor.endpoint.clone()];
        begun.profile = Some(successor.offer_to(profile, &endpoints).await);
    }
    output.record(&begun, &COLUMNS)?;
    output.note(&format!(
        "\nnext: chancery serve --config {}\n{}\n{}",
        shell_word(&args.request.dir.join(CONFIG_FILE)),
        successor.advice(),
        begun.next_steps()
    ));
    Ok(())
}

/// Where the new cluster's state comes from.
enum Source<R> {
    Backup(Archive<R>),
    Survivor(Box<Survivor>),
}

impl<R: std::io::Read> Source<R> {
    fn head(&self) -> v1::BackupHead {
        let survivor = match self {
            Self::Backup(archive) => return archive.head().clone(),
            Self::Survivor(survivor) => survivor,
        };
        let state = survivor.state();
        let trust_domain = state
            .settings()
            .map(|settings| settings.trust_domain.to_string());
        // Each entry that the node has not applied can add one node.
        let unapplied = survivor.last().0.saturating_sub(state.revision().0);
        v1::BackupHead {
            lineage_generation: survivor.identity().cluster_id.generation,
            trust_domain: trust_domain.unwrap_or_default(),
            next_node: state.next_node() + unapplied,
            time_ms: state.wall_clock_ms(),
            revision: survivor.last().0,
            ..Default::default()
        }
    }
}

impl RestoreArgs {
    fn restore(
        &self,
        runtime: &Handle,
        notes: Notes,
    ) -> Result<(NewClusterView, Successor), Failure> {
        let now = SystemTime::now();
        let directory = &self.request.dir;
        check_is_free(directory)?;
        let root = load_root(&self.ca)?;
        if let Some(profile) = &self.operators.profile {
            let profile = Profile::load(profile).map_err(|error| {
                Failure::local(error).next(
                    "if every profile is lost, create one with `chancery operator key`, and add \
                     --replace-admin-key",
                )
            })?;
            check_root(&root, &self.ca, &profile.root)?;
        }
        let operators = self.operators.read()?;
        let source = match &self.place {
            BackupLocation::File(path) if node_directory(path).join(JOIN_BUNDLE_FILE).exists() => {
                let survivor = Survivor::open(&data_directory(&node_directory(path)))
                    .map_err(Failure::local)?;
                Source::Survivor(Box::new(survivor))
            }
            place => Source::Backup(Archive::decrypt(
                place.open(runtime)?,
                self.open.keys()?.as_ref(),
            )?),
        };
        let head = source.head();

        let request = self.node()?;
        let mut admission = JoinBundle {
            cluster_id: next_cluster_id(head.lineage_generation)?,
            trust_domain: (head.trust_domain.parse())
                .map_err(|_| Failure::local("the backup has no valid trust domain"))?,
            node: first_node_after(head.next_node),
            name: request.name().clone(),
            api_address: request.api_address().to_owned(),
            peer_address: request.peer_address().to_owned(),
            peer_key: request.peer_key().clone(),
            server_certificate_chain: root.sign(&request, &self.names, now)?,
            root_certificate: root.certificate_pem().to_owned(),
            peers: Vec::new(),
            as_of: Revision(0),
            bootstrap: None,
            readmitted: false,
        };
        let time = Moment::format(head.time_ms);
        let what = match source {
            Source::Backup(_) => "a backup",
            Source::Survivor(_) => "a surviving node's state",
        };
        let reason = format!("restored from {what} of {time}, revision {}", head.revision);
        let mut line = ProgressLine::new();
        let node_user = act_as_owner(directory);
        let (data, identity) = (data_directory(directory), admission.identity());
        let first = FirstNode::New(admission.node_spec());
        let restored = match source {
            Source::Backup(archive) => {
                let show = |progress| line.show(progress);
                restore(archive, &data, identity, &first, &reason, &operators, show)?
            }
            Source::Survivor(survivor) => {
                restore_survivor(&survivor, &data, identity, &first, &reason, &operators)?
            }
        };
        // Stop acting as the node's user. The root CA's key may be in a hardware token that only
        // the calling user can access.
        drop(node_user);
        let names = names::complete(&root, &self.names, &restored.required_names, notes);
        admission.server_certificate_chain = root.sign(&request, &names, now)?;
        let _node_user = act_as_owner(directory);
        admission.install(directory, &NodeKeys::load(directory)?, now)?;
        let successor = Successor {
            cluster_id: ClusterId(admission.cluster_id),
            endpoint: admission.api_address.clone(),
            previous: Vec::new(),
        };
        Ok((NewClusterView::new(&admission, &restored, time), successor))
    }

    /// Reads the join request of an earlier attempt, or creates one.
    fn node(&self) -> Result<NodeRequest, Failure> {
        let _node_user = act_as_new_owner(&self.request.dir)?;
        let file = self.request.dir.join(REQUEST_FILE);
        if !file.exists() {
            return make(&self.request.options());
        }
        let found = NodeRequest::read(&file)?;
        let given = (&self.request.name, &*self.request.api, &*self.request.peer);
        if (found.name(), found.api_address(), found.peer_address()) == given {
            return Ok(found);
        }
        Err(Failure::usage(format_args!(
            "`{}` is a join request for a node with a different name or address",
            file.display()
        ))
        .next(
            "use the node name and addresses from the existing join request, or choose another \
             --dir",
        ))
    }
}

/// Checks that the directory holds no node, not even a partly created one.
fn check_is_free(directory: &Path) -> Result<(), Failure> {
    let data = data_directory(directory);
    let refused = |path: &Path, next: &str| {
        let message = format_args!("`{}` already exists", path.display());
        Err(Failure::local(message).next(next))
    };
    let admission = directory.join(JOIN_BUNDLE_FILE);
    if admission.exists() {
        return refused(
            &admission,
            "this directory already contains a node; give an empty directory with --dir",
        );
    }
    if data.exists() {
        let next = "an earlier restore was interrupted; remove the incomplete data directory and \
            run the command again";
        return refused(&data, next);
    }
    Ok(())
}

const NEXT: &str = "\
Then repeat any suspensions and removals that are missing from the restored data. If agents use
certificates, run `chancery workload-root renew` to certify this node's issuing CA and revoke the
CAs of the previous nodes. Then allow agents to get tokens again:
  chancery resume everything --reason 'restored'
Add the other nodes as new nodes, with `chancery node invite`.";
