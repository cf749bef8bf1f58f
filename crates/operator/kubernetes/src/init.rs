//! `chancery kubernetes init`: creates a cluster whose first node is the pod `chancery-0`.

use std::{
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_admin::{ClusterAccess, Failure, Notes, profile, write::WriteRequest};
use chancery_admission::{JoinBundle, ROOT_CERTIFICATE_FILE, SubjectName, WorkloadRoot};
use chancery_client::{Client, ClusterId, ClusterPin, Identity, reasons, v1};
use chancery_credential::PrincipalName;
use chancery_files::managed::{read, write_new_public};
use tokio::time::sleep;
use zeroize::Zeroizing;

use crate::{
    POLL, Problems,
    admit::CALL_TIMEOUT,
    api_server::{Api, private_directory},
    bundles::{self, Bundles},
    certificate_names,
    nodes::Nodes,
    secrets::{self, Files},
    stateful_set::{self, Pod, PodName, Request},
};

const FIRST: PodName = PodName(0);
pub const CA: &str = "chancery-ca";
pub const PROFILE: &str = "chancery-profile";
/// The operators that the chart's pods use: their Secrets, names and roles.
const AUTOMATION: [(&str, &str, &[v1::Role]); 2] = [
    ("chancery-backup", "kubernetes-backup", &[v1::Role::Auditor]),
    (
        "chancery-admit",
        "kubernetes-admit",
        &[v1::Role::Keeper, v1::Role::Auditor],
    ),
];
/// The Secret that holds all new keys until each is in its own Secret. Creating it is the commit
/// point, from which an interrupted command resumes. Its entries are named `SECRET_FILE`.
const STAGING: &str = "chancery-init";

/// Where to create a cluster, and where to store its keys.
pub struct InitOptions<'a> {
    pub namespace: &'a str,
    /// Additional names for the first node's server certificate.
    pub names: &'a [String],
    /// The name of the first operator.
    pub operator: &'a PrincipalName,
    /// Whether to store the keys in Secrets instead of the directories `ca` and `profile`.
    pub secrets: bool,
    pub ca: &'a Path,
    pub profile: &'a Path,
    /// Creates the root CA, the operator's profile and the first node's join bundle.
    pub create_cluster: &'a dyn Fn(FirstNode) -> Result<JoinBundle, Failure>,
}

/// The first node's join request and certificate names, and the paths for the new cluster's files.
pub struct FirstNode {
    pub request: PathBuf,
    pub names: Vec<SubjectName>,
    pub ca: PathBuf,
    pub profile: PathBuf,
    pub bundle: PathBuf,
}

/// Whether the pods' volumes are empty, which a new cluster requires.
#[derive(Debug, PartialEq, Eq)]
pub enum Volumes {
    /// All volumes are empty. The value is the first pod's join request.
    Empty(Request),
    /// This pod's volume holds a node's data.
    Used(PodName),
    /// This pod has not reported yet whether its volume is empty.
    Unknown(PodName),
}

pub fn volumes(replicas: u32, pods: &[Pod]) -> Volumes {
    let is_used = |pod: &&Pod| pod.has_joined() || pod.request.as_ref().is_ok_and(|it| it.has_data);
    if let Some(pod) = pods.iter().find(is_used) {
        return Volumes::Used(pod.name);
    }
    let request = |name| pods.iter().find(|pod| pod.name == name)?.pending_request();
    let silent = (0..replicas).map(PodName).find(|it| request(*it).is_none());
    match (request(FIRST), silent) {
        (Some(request), None) => Volumes::Empty(request.clone()),
        (_, silent) => Volumes::Unknown(silent.unwrap_or(FIRST)),
    }
}

pub async fn run(options: &InitOptions<'_>, notes: Notes) -> Result<(), Failure> {
    certificate_names(options.names, FIRST, options.namespace)?;
    if AUTOMATION
        .iter()
        .any(|it| it.1 == options.operator.as_str())
    {
        let reserved = format_args!("the operator name `{}` is reserved", options.operator);
        return Err(Failure::usage(reserved).next("choose another name with --operator"));
    }
    let api = Api::connect(options.namespace).await?;
    match options.secrets {
        true => into_secrets(options, &api, notes).await,
        false => into_directories(options, &api, notes).await,
    }
}

async fn into_directories(
    options: &InitOptions<'_>,
    api: &Api,
    notes: Notes,
) -> Result<(), Failure> {
    let bundle = PathBuf::from(bundles::bundle_entry(FIRST));
    let exists = |why: String| {
        Failure::refused(format_args!("a cluster already exists: {why}"))
            .next("add the other pods with `chancery kubernetes admit`")
    };
    if let Some(secret) = existing_secret(api).await? {
        return Err(exists(format!("it has the Secret `{secret}`")));
    }
    match empty_volumes(api, notes).await? {
        // An earlier run created the cluster.
        _ if bundle.exists() => {}
        Ok(request) => {
            create(
                options,
                api,
                &request,
                [options.ca, options.profile, &bundle],
            )?;
        }
        Err(pod) => return Err(exists(format!("{pod} has a node's data"))),
    }
    install(api, &bundle, notes).await?;
    notes.note(&format!(
        "created the cluster\n\nnext: chancery kubernetes admit\nKeep `{}` safe: it contains the \
         root CA's private key.",
        options.ca.display()
    ));
    Ok(())
}

async fn into_secrets(options: &InitOptions<'_>, api: &Api, notes: Notes) -> Result<(), Failure> {
    if secrets::get(api, STAGING).await?.is_none() {
        if let Some(secret) = existing_secret(api).await? {
            notes.note(&format!("nothing to do: the Secret `{secret}` exists"));
            return Ok(());
        }
        // The sealing key comes first, because pods do not start without its Secret.
        let mut key = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *key).map_err(Failure::local)?;
        let key = Zeroizing::new(hex::encode(*key).into_bytes());
        let files = Files::from([("sealing-key".to_owned(), key)]);
        secrets::create(api, "chancery-sealing-key", &files).await?;
        match empty_volumes(api, notes).await? {
            Ok(request) => {
                secrets::create(api, STAGING, &new_keys(options, api, &request)?).await?
            }
            Err(pod) => {
                notes.note(&format!("nothing to do: {pod} has a node's data"));
                return Ok(());
            }
        };
    }
    // If the staging Secret is gone, a concurrent run has finished the work.
    let Some(staged) = secrets::get(api, STAGING).await? else {
        return Ok(());
    };
    let directory = private_directory()?;
    let path = |name: &str| directory.path().join(name);
    for name in [CA, PROFILE, STAGING]
        .into_iter()
        .chain(AUTOMATION.map(|it| it.0))
    {
        secrets::write_directory(&path(name), &files_of(&staged, name))?;
    }
    store(api, &staged, CA).await?;
    store(api, &staged, PROFILE).await?;
    install(api, &path(STAGING).join("bundle"), notes).await?;

    let cluster = ClusterAccess::for_profile(&path(PROFILE), CALL_TIMEOUT);
    let (mut nodes, mut problems) = (Nodes::new(api, &cluster), Problems::new(notes));
    let client = loop {
        match nodes.view(stateful_set::pods(api).await?.iter()).await {
            Ok(view) => break view.client,
            Err(failure) => problems.set(vec![failure.to_line()]),
        }
        sleep(POLL).await;
    };
    for (secret, name, roles) in AUTOMATION {
        register(&client, name, roles, &path(secret)).await?;
        store(api, &staged, secret).await?;
    }
    api.delete(&format!("secrets/{STAGING}")).await?;
    notes.note(&format!(
        "created the cluster\n\nnext: chancery kubernetes fetch {PROFILE} {CA}"
    ));
    Ok(())
}

/// A Secret that shows that a cluster was created in this namespace.
async fn existing_secret(api: &Api) -> Result<Option<&'static str>, Failure> {
    for name in [CA, PROFILE, STAGING]
        .into_iter()
        .chain(AUTOMATION.map(|it| it.0))
    {
        if secrets::get(api, name).await?.is_some() {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Waits for the pods to report on their volumes. Returns the first pod's join request if all are
/// empty, or as the inner error a pod whose volume has a node's data.
async fn empty_volumes(api: &Api, notes: Notes) -> Result<Result<Request, PodName>, Failure> {
    let mut problems = Problems::new(notes);
    loop {
        let replicas = stateful_set::replicas(api).await?;
        match volumes(replicas, &stateful_set::pods(api).await?) {
            Volumes::Empty(request) => {
                check_no_other_volumes(api, replicas).await?;
                return Ok(Ok(request));
            }
            Volumes::Used(pod) => return Ok(Err(pod)),
            Volumes::Unknown(pod) => problems.set(vec![format!("waiting for {pod} to start")]),
        }
        sleep(POLL).await;
    }
}

/// Refuses volumes with ordinals beyond the replica count. No pod inspects them, and they may hold
/// an earlier cluster.
async fn check_no_other_volumes(api: &Api, replicas: u32) -> Result<(), Failure> {
    let mut others = stateful_set::claims(api).await?;
    others.retain(|pod| pod.0 >= replicas);
    let Some(last) = others.iter().max() else {
        return Ok(());
    };
    let names = Vec::from_iter(others.iter().map(|pod| format!("data-{pod}")));
    Err(Failure::refused(format_args!(
        "a cluster may already exist: these PersistentVolumeClaims may have a node's data: {}",
        names.join(", ")
    ))
    .next(format!(
        "scale the StatefulSet to {} replicas, so that its pods check those volumes; or delete \
         the claims if you no longer need their data",
        u64::from(last.0) + 1
    )))
}

/// Creates the root CA, the first operator's profile and the first join bundle at these paths.
fn create(
    options: &InitOptions<'_>,
    api: &Api,
    request: &Request,
    [ca, profile, bundle]: [&Path; 3],
) -> Result<JoinBundle, Failure> {
    let directory = private_directory()?;
    let request_file = directory.path().join("request.json");
    write_new_public(&request_file, request.text.as_bytes())?;
    let first = FirstNode {
        request: request_file,
        names: certificate_names(options.names, FIRST, &api.namespace)?,
        ca: ca.to_owned(),
        profile: profile.to_owned(),
        bundle: bundle.to_owned(),
    };
    let join_bundle = (options.create_cluster)(first)?;
    // The operator's machine reaches the nodes through a forwarded port.
    let forwarded = ["localhost:7411".to_owned()];
    profile::repoint(profile, ClusterId(join_bundle.cluster_id), &forwarded, &[])?;
    Ok(join_bundle)
}

/// Generates a new cluster's keys, profiles and first join bundle, as files for the staging Secret.
fn new_keys(options: &InitOptions<'_>, api: &Api, request: &Request) -> Result<Files, Failure> {
    let directory = private_directory()?;
    let path = |name: &str| directory.path().join(name);
    secrets::write_directory(&path(STAGING), &Files::new())?;
    let bundle = path(STAGING).join("bundle");
    let join_bundle = create(options, api, request, [&path(CA), &path(PROFILE), &bundle])?;
    // Create the workload root now, because `admit` mounts the CA directory read-only.
    WorkloadRoot::load_or_create(&path(CA), &join_bundle.trust_domain, SystemTime::now())?;
    let root = read(&path(CA).join(ROOT_CERTIFICATE_FILE))?;
    let service = [format!("chancery.{}.svc:7411", api.namespace)];
    for (secret, ..) in AUTOMATION {
        let identity = Identity::generate().map_err(Failure::local)?;
        profile::write_identity(&path(secret), &identity)?;
        profile::create(&path(secret), &service, &root)?;
        profile::write_pin(
            &path(secret),
            &ClusterPin::new(ClusterId(join_bundle.cluster_id)),
        )?;
    }
    let mut staged = Files::new();
    for name in [CA, PROFILE, STAGING]
        .into_iter()
        .chain(AUTOMATION.map(|it| it.0))
    {
        let files = secrets::read_directory(&path(name))?.into_iter();
        staged.extend(files.map(|(file, content)| (format!("{name}_{file}"), content)));
    }
    Ok(staged)
}

fn files_of(staged: &Files, secret: &str) -> Files {
    let prefix = format!("{secret}_");
    let files = staged.iter();
    files
        .filter_map(|(entry, it)| Some((entry.strip_prefix(&prefix)?.to_owned(), it.clone())))
        .collect()
}

/// Creates a Secret from its staged files, unless an earlier run did.
async fn store(api: &Api, staged: &Files, name: &str) -> Result<(), Failure> {
    let files = files_of(staged, name);
    if secrets::create(api, name, &files).await? || secrets::get(api, name).await? == Some(files) {
        return Ok(());
    }
    Err(Failure::refused(format_args!(
        "the Secret `{name}` belongs to another cluster"
    ))
    .next("move it out of this namespace, and run the command again"))
}

/// Offers the first join bundle, and waits until the first pod has installed it.
async fn install(api: &Api, bundle: &Path, notes: Notes) -> Result<(), Failure> {
    let key = JoinBundle::read(bundle)?.peer_key.thumbprint().to_string();
    let mut problems = Problems::new(notes);
    loop {
        let pods = stateful_set::pods(api).await?;
        let others_joined = pods.iter().any(|pod| pod.name != FIRST && pod.has_joined());
        let first = pods.iter().find(|pod| pod.name == FIRST);
        let request = first.and_then(|pod| pod.request.as_ref().ok());
        let is_other = request.is_some_and(|request| request.key != key);
        if !is_other && first.is_some_and(Pod::has_joined) {
            return bundles::withdraw(api, FIRST).await;
        }
        if is_other || others_joined {
            return Err(Failure::refused(format_args!(
                "the first join bundle, from an earlier run, does not fit {FIRST} any more"
            ))
            .next(
                "if a cluster exists, run `chancery kubernetes admit`; to start again, move the \
                 earlier run's files or Secrets away",
            ));
        }
        if Bundles::read(api).await?.offered(FIRST) != Some(&key) {
            bundles::offer(api, FIRST, &key, &read(bundle)?).await?;
        }
        problems.set(vec![format!(
            "waiting for {FIRST} to install its join bundle"
        )]);
        sleep(POLL).await;
    }
}

/// Registers the key in a profile as an operator, unless an earlier run did.
async fn register(
    client: &Client,
    name: &str,
    roles: &[v1::Role],
    directory: &Path,
) -> Result<(), Failure> {
    let identity = profile::read_identity(&directory.join(profile::IDENTITY_FILE))?;
    let write = WriteRequest::step("for the Helm chart")?;
    let request = v1::AddOperatorRequest {
        name: name.to_owned(),
        roles: roles.iter().map(|role| (*role).into()).collect(),
        public_keys: vec![identity.public_key().to_vec()],
        ..v1::AddOperatorRequest::default()
    };
    match write.send(client.send(request)).await {
        Err(failure) if failure.reason != reasons::OPERATOR_EXISTS => Err(failure),
        _ => Ok(()),
    }
}
