//! `chancery restore`: the first node of a cluster that begins with a backup.

use std::{
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_admission::{
    ADMISSION_FILE, Admission, NodeKeys, NodeRequest, SubjectName, data_directory,
};
use chancery_backup::{Archive, FirstNode, Place, Restored, first_node_after, restore};
use chancery_client::{ClusterId, Profile};
use chancery_credential::{KeyThumbprint, Revision};
use clap::Args;
use serde::Serialize;
use tokio::runtime::Handle;

use super::{
    backup::{OpenArgs, progress::ProgressLine},
    init::next_lineage,
    node::{
        check_root, load_root,
        request::{self, CONFIG_FILE, REQUEST_FILE, RequestArgs},
    },
    profile::{ProfileOutcome, Successor},
};
use crate::{
    failure::Failure,
    output::{Column, Output},
    shell::shell_word,
    span::Moment,
};

/// Arguments of `restore`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
The new cluster has the agents, owners, grants, operators, services, settings and the history of the
backup. No token and no certificate of the former cluster counts in it, and nobody gets a new one until
you resume it: what was suspended or removed after the backup was made is not in the backup.

Run it on the machine that will be the node, or elsewhere, and move the directory there. Once the new
cluster is in use, never start a node of the former one again.

To test a backup while the cluster runs, give the node other addresses. Your profile is then unchanged.")]
pub struct RestoreArgs {
    /// The backup: a file, `-` for standard input, or s3://BUCKET/KEY
    #[arg(value_name = "PLACE")]
    place: Place,
    #[command(flatten)]
    open: OpenArgs,
    #[command(flatten)]
    request: RequestArgs,
    /// Name or IP address for the node's server certificate; repeat the option for more
    #[arg(long = "san", value_name = "NAME", required = true)]
    names: Vec<SubjectName>,
    /// Directory with the private key of the former cluster's root, which `chancery init` made
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    /// An operator's profile of the former cluster: only that operator can resume the new cluster. If none
    /// of the profile's nodes answers, it is pointed at the new cluster
    #[arg(long, env = "CHANCERY_PROFILE", value_name = "DIR")]
    profile: Option<PathBuf>,
}

/// What a cluster begins with.
#[derive(Serialize)]
pub struct BegunView {
    lineage: String,
    node: u64,
    name: String,
    agents: usize,
    as_of_revision: u64,
    as_of: String,
    /// The only operator who may resume the cluster.
    resumed_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<ProfileOutcome>,
}

pub const COLUMNS: [Column; 7] = [
    ("lineage", "/lineage"),
    ("node", "/node"),
    ("name", "/name"),
    ("agents", "/agents"),
    ("as of revision", "/as_of_revision"),
    ("as of", "/as_of"),
    ("profile", "/profile/summary"),
];

impl BegunView {
    pub fn new(admission: &Admission, restored: &Restored, as_of: String) -> Self {
        Self {
            lineage: admission.lineage.to_string(),
            node: admission.node.0,
            name: admission.name.to_string(),
            agents: restored.agents,
            as_of_revision: restored.former.0,
            as_of,
            resumed_by: restored.resumed_by.as_ref().map(ToString::to_string),
            profile: None,
        }
    }

    /// Who can end the suspension with which the cluster begins.
    pub fn who_resumes(&self) -> String {
        match &self.resumed_by {
            Some(name) => format!("Only operator {name} can resume the cluster or grant anything until then."),
            None => "warning: every responder in the restored data can resume the cluster, even one who was \
                     removed since. Keep the node from their reach until you have removed them again. At \
                     cluster version 12, --profile reserves resumption for that profile's operator, if it is a \
                     responder without owners or an expiry date."
                .to_owned(),
        }
    }
}

/// The key of a profile. Without one the command still works, and warns.
pub fn restorer(profile: Option<&Path>) -> Option<KeyThumbprint> {
    let key = Profile::load(profile?).ok()?.identity?;
    Some(crate::profile::read_identity(&key).ok()?.key_thumbprint())
}

pub async fn run(args: &RestoreArgs, output: Output) -> Result<(), Failure> {
    let (copy, runtime) = (args.clone(), Handle::current());
    let restoring = tokio::task::spawn_blocking(move || copy.restore(&runtime));
    let (mut begun, successor) = restoring.await.map_err(Failure::local)??;
    if let Some(profile) = &args.profile {
        let endpoints = [successor.endpoint.clone()];
        begun.profile = Some(successor.offer_to(profile, &endpoints).await);
    }
    output.record(&begun, &COLUMNS)?;
    output.note(&format!(
        "\nnext: chancery serve --config {}\n{}\n{}\n{NEXT}",
        shell_word(&args.request.dir.join(CONFIG_FILE)),
        successor.advice(),
        begun.who_resumes()
    ));
    Ok(())
}

impl RestoreArgs {
    fn restore(&self, runtime: &Handle) -> Result<(BegunView, Successor), Failure> {
        let now = SystemTime::now();
        let directory = &self.request.dir;
        check_is_free(directory)?;
        let root = load_root(&self.ca)?;
        if let Some(profile) = &self.profile {
            let trusted = Profile::load(profile).map_err(Failure::local)?.root;
            check_root(&root, &self.ca, &trusted)?;
        }
        let archive = Archive::decrypt(self.place.open(runtime)?, self.open.keys()?.as_ref())?;
        let head = archive.head().clone();

        let request = self.node()?;
        let admission = Admission {
            lineage: next_lineage(head.lineage_generation)?,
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
        let reason = format!(
            "restored from a backup of {time}, revision {}",
            head.revision
        );
        let mut line = ProgressLine::new();
        let restored = restore(
            archive,
            &data_directory(directory),
            admission.identity(),
            &FirstNode::New(admission.node_spec()),
            &reason,
            restorer(self.profile.as_deref()),
            |progress| line.show(progress),
        )?;
        admission.install(directory, &NodeKeys::load(directory)?, now)?;
        let successor = Successor {
            cluster_id: ClusterId(admission.lineage),
            endpoint: admission.api_address.clone(),
            previous: Vec::new(),
        };
        Ok((BegunView::new(&admission, &restored, time), successor))
    }

    /// The node's request: that of an earlier try, or a new one.
    fn node(&self) -> Result<NodeRequest, Failure> {
        let file = self.request.dir.join(REQUEST_FILE);
        if !file.exists() {
            return request::make(&self.request);
        }
        let found = NodeRequest::read(&file)?;
        let given = (&self.request.name, &*self.request.api, &*self.request.peer);
        if (found.name(), found.api_address(), found.peer_address()) == given {
            return Ok(found);
        }
        Err(Failure::usage(format_args!(
            "`{}` is the request of a node with another name or address",
            file.display()
        ))
        .next("give that name and these addresses, or another --dir"))
    }
}

/// Checks that no node was made in a directory, or has begun to be.
fn check_is_free(directory: &Path) -> Result<(), Failure> {
    let data = data_directory(directory);
    let refused = |path: &Path, next: &str| {
        let message = format_args!("`{}` exists already", path.display());
        Err(Failure::local(message).next(next))
    };
    let admission = directory.join(ADMISSION_FILE);
    if admission.exists() {
        return refused(
            &admission,
            "a node was made here: give an empty directory with --dir",
        );
    }
    if data.exists() {
        let next = "a former restore was interrupted: remove it, and type the command again";
        return refused(&data, next);
    }
    Ok(())
}

/// What an operator does once the first node of a new lineage runs.
pub const NEXT: &str = "\
Then suspend and remove again what was suspended or removed since. If agents have certificates, certify the
node's CA and revoke those of the former nodes (`chancery workload-root renew`). Then let agents get tokens:
  chancery resume everything --reason 'restored'
Admit the other nodes as new ones (`chancery node request`, `node add`, `join`).";
