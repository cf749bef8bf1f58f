//! `agent secret`, `agent enrol` and `agent instances`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admission::{write_new_private, write_new_public};
use chancery_client::{
    CLIENT_FILE, Client, Config, Enrolment, Error, Identity, Instance, RetryPolicy, v1,
};
use chancery_files::read_secret;
use clap::Args;
use serde::Serialize;
use tonic::Code;

use crate::{
    caller::agent_id,
    cluster::ClusterArgs,
    command::approve::SECOND_PERSON_NEEDED,
    failure::Failure,
    new_file::check_is_new,
    order::{ReasonArgs, StopWriteArgs},
    output::{Column, Output, print},
    profile::{self, IDENTITY_FILE, read_identity, write_identity},
    span::DurationArg,
};

/// Arguments of `agent secret`.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    agent: String,
    /// How long the secret stays valid, such as `30m`; at most one week [default: 1h]
    #[arg(long, value_name = "DURATION")]
    valid: Option<DurationArg>,
    /// How long the instance may go without calling a node before it expires: 5m to 90d [default:
    /// 45m]
    #[arg(long, value_name = "DURATION")]
    lasts: Option<DurationArg>,
    /// Write the secret to this new file, with mode 0600 [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    order: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `agent enrol`.
#[derive(Debug, Args)]
pub struct EnrolArgs {
    /// Enrolment secret file, created by `chancery agent secret`
    file: PathBuf,
    /// Directory in which to create the instance's key and profile. If it already contains a key,
    /// that key is enrolled
    dir: PathBuf,
    /// Text that tells operators where the instance runs [default: this machine's host name]
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

/// Arguments of `agent end-instance`.
#[derive(Debug, Args)]
pub struct EndArgs {
    /// Instance number, as shown by `chancery agent instances`
    number: u64,
    #[command(flatten)]
    order: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `agent instances`.
#[derive(Debug, Args)]
pub struct InstancesArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    agent: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct SecretView<'a> {
    agent: &'a str,
    /// The text of the file; absent when it was written to one.
    secret: Option<&'a str>,
}

#[derive(Serialize)]
struct InstanceView {
    number: u64,
    agent: String,
    description: String,
    /// How long it lasts unless it calls a node before.
    ends_in: Option<String>,
    suspended: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    key_thumbprint: String,
}

const COLUMNS: [Column; 3] = [
    ("agent", "/agent"),
    ("instance", "/number"),
    ("expires if idle for", "/ends_in"),
];

const LIST_COLUMNS: [Column; 4] = [
    ("instance", "/number"),
    ("description", "/description"),
    ("expires if idle for", "/ends_in"),
    ("suspended", "/suspended"),
];

pub async fn secret(args: &SecretArgs, output: Output) -> Result<(), Failure> {
    if let Some(out) = &args.out {
        check_is_new(out)?;
    }
    let client = args.cluster.client()?;
    let (valid, lasts) = (args.valid, args.lasts);
    let (enrolment, waits) = add(
        &client,
        &args.cluster,
        &args.agent,
        &args.order,
        valid,
        lasts,
    )
    .await?;
    if let Some(waits) = waits {
        output.note_always(&waits.to_text());
    }
    let text = enrolment.text().map_err(Failure::local)?;
    let shown = if let Some(out) = &args.out {
        write_new_private(out, text.as_bytes())?;
        output.note(&format!(
            "next: copy `{}` to the agent's machine, and run this there:\n  chancery agent \
             run {} --secret FILE -- COMMAND",
            out.display(),
            args.agent
        ));
        None
    } else {
        Some(text.trim_end())
    };
    match shown {
        secret if output.is_json() => {
            let agent = &enrolment.agent;
            output.record(&SecretView { agent, secret }, &[])
        }
        Some(secret) => print(secret),
        None => Ok(()),
    }
}

/// Makes an enrolment secret for an agent. Where a second operator has to approve it, it counts from then on.
pub async fn add(
    client: &Client,
    cluster: &ClusterArgs,
    agent: &str,
    order: &ReasonArgs,
    valid: Option<DurationArg>,
    lasts: Option<DurationArg>,
) -> Result<(Enrolment, Option<Failure>), Failure> {
    let (endpoints, root) = cluster.endpoints_and_root()?;
    let agent = agent_id(client, agent).await?;
    let enrolment = Enrolment::draw(agent, endpoints, root)?;
    let order = order.order()?;
    let span = |span: Option<DurationArg>| span.and_then(|span| span.0.try_into().ok());
    let request = v1::AddEnrolmentRequest {
        meta: order.meta(),
        agent: enrolment.agent.clone(),
        secret_sha256: enrolment.secret_hash(),
        valid_for: span(valid),
        instance_lasts: span(lasts),
    };
    let added = order.send(client.add_enrolment(request)).await;
    match added {
        Err(waits) if waits.reason == SECOND_PERSON_NEEDED => Ok((enrolment, Some(waits))),
        added => added.map(|_| (enrolment, None)),
    }
}

pub async fn enrol(args: &EnrolArgs, output: Output) -> Result<(), Failure> {
    let enrolment = read(&args.file)?;
    let description = args.description.clone().unwrap_or_else(machine_name);
    let instance = enrol_in(&args.dir, &enrolment, &description).await?;
    let view = InstanceView {
        number: instance.number,
        agent: instance.agent,
        description,
        ends_in: Some(whole_seconds(instance.lasts)),
        suspended: false,
        key_thumbprint: String::new(),
    };
    output.record(&view, &COLUMNS)?;
    output.note(&format!(
        "\nnext: mint tokens with `chancery token mint --profile {}`. The instance expires \
         if it does not call a node for the time shown above.",
        args.dir.display()
    ));
    Ok(())
}

/// Reads the file that `agent secret` made.
pub fn read(file: &Path) -> Result<Enrolment, Failure> {
    let text = read_secret(file).map_err(chancery_admission::AdmissionError::from)?;
    Enrolment::parse(&text).map_err(|error| {
        // The error would quote the line, which may be the secret.
        let message = error.message().to_owned();
        Failure::local(format_args!(
            "`{}` is not an enrolment secret: {message}",
            file.display()
        ))
        .next("give the file created by `chancery agent secret --out FILE`")
    })
}

/// Makes a profile in `directory`, with a new key, and enrols that key. If that failed after the key
/// was made, the next call goes on with it.
pub async fn enrol_in(
    directory: &Path,
    enrolment: &Enrolment,
    description: &str,
) -> Result<Instance, Failure> {
    let client = client_in(directory, &enrolment.endpoints, &enrolment.root)?;
    let enrolled = client.enrol(enrolment, description).await;
    enrolled.map_err(|error| match error {
        Error::Unknown { .. } => {
            Failure::local("no node confirmed the enrolment, so it may or may not have succeeded")
                .next(
                    "run the command again. If the retry is refused, the enrolment secret has \
                     already been used: create a new secret with `chancery agent secret`",
                )
        }
        error => error.into(),
    })
}

/// Makes a profile in `directory` with a new key, unless it has them, and a client with that key.
pub fn client_in(directory: &Path, endpoints: &[String], root: &str) -> Result<Client, Failure> {
    let key = directory.join(IDENTITY_FILE);
    if !key.exists() {
        write_identity(directory, &Identity::generate().map_err(Failure::local)?)?;
    }
    if !directory.join(CLIENT_FILE).exists() {
        profile::create(directory, endpoints, root)?;
    }
    let identity = read_identity(&key)?;
    if !identity.has_lasting_certificate() {
        // An earlier call was interrupted.
        let certificate = profile::certificate_beside(&key);
        write_new_public(&certificate, identity.certificate_pem().as_bytes())?;
    }
    Client::new(Config {
        endpoints: endpoints.to_vec(),
        root: root.to_owned(),
        identity: Some(identity),
        retry: RetryPolicy::default(),
    })
    .map(|client| client.following_membership(Some(directory)))
    .map_err(Failure::local)
}

fn whole_seconds(span: Duration) -> String {
    DurationArg(Duration::from_secs(span.as_secs())).to_string()
}

pub async fn end(args: &EndArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.stop(&args.cluster, output)?.may_remove_caller();
    let request = v1::EndInstanceRequest {
        meta: order.meta(),
        number: args.number,
    };
    let ended = order
        .send(args.cluster.client()?.remove_instance(request))
        .await?;
    let committed = order.committed(ended.committed).await?;
    committed.print(&format!("instance {}", args.number), output)
}

/// The name of this machine, or nothing.
pub fn machine_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

pub async fn list(args: &InstancesArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let agent = agent_id(&client, &args.agent).await?;
    let mut views = Vec::new();
    let mut request = v1::ListInstancesRequest {
        agent: agent.clone(),
        page_size: 1000,
        ..v1::ListInstancesRequest::default()
    };
    loop {
        let page = client.list_instances(request.clone()).await?;
        views.extend(page.instances.into_iter().map(|instance| {
            InstanceView {
                number: instance.number,
                agent: agent.clone(),
                description: instance.description,
                ends_in: instance
                    .ends_in
                    .and_then(|span| Duration::try_from(span).ok())
                    .map(whole_seconds),
                suspended: instance.suspended,
                key_thumbprint: instance.key_thumbprint,
            }
        }));
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    output.list(&views, &LIST_COLUMNS)?;
    if views.is_empty() && !is_registered(&client, &agent).await {
        output.note(&format!(
            "\nno agent is registered as {agent}: `chancery agent list` shows the registered \
             agents"
        ));
    }
    Ok(())
}

/// Whether there is such an agent; also if no answer comes.
async fn is_registered(client: &Client, agent: &str) -> bool {
    let answer = client
        .get_agent(v1::GetRequest {
            id: agent.to_owned(),
            ..v1::GetRequest::default()
        })
        .await;
    !matches!(answer, Err(Error::Refused(refusal)) if refusal.code == Code::NotFound)
}
