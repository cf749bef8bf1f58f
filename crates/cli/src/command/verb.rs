//! `chancery suspend`, `resume` and `revoke`.

use std::collections::BTreeSet;

use chancery_client::{
    Client, reasons,
    v1::{self, subject::Subject},
};
use chancery_credential::SpiffeId;
use clap::Args;
use serde::Serialize;

use crate::{
    caller::{agent_id, agent_id_to_stop},
    cluster::ClusterArgs,
    elsewhere::Elsewhere,
    failure::Failure,
    order::{CommittedView, StopOrderArgs},
    output::{Column, Output},
    stop::Stop,
    subject::SubjectArgs,
};

/// Arguments of `suspend`, `resume` and `revoke`.
#[derive(Debug, Args)]
pub struct VerbArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    #[command(flatten)]
    order: StopOrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct VerbView {
    subject: String,
    /// What became of the subject's tokens.
    held: &'static str,
    /// Whether nothing is registered under its name, which may be misspelt.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unknown: bool,
    /// Whether the subject can mint new tokens now.
    may_mint_anew: bool,
    /// Where it is an agent, too.
    elsewhere: Elsewhere,
    committed: CommittedView,
}

const COLUMNS: [Column; 7] = [
    ("subject", "/subject"),
    ("its tokens", "/held"),
    ("can mint again", "/may_mint_anew"),
    ("state", "/committed/reached"),
    ("also stopped in", "/elsewhere/stopped"),
    ("not yet in", "/elsewhere/not_yet"),
    ("consistency token", "/committed/consistency_token"),
];

/// What became of the subject's tokens: the text in a table, and the value in JSON, which programs
/// compare.
type Tokens = (&'static str, &'static str);

const SUSPENDED: Tokens = ("revoked", "dead for good");
const UNKNOWN: Tokens = (
    "revoked, if any: nothing is registered under this name",
    "dead for good",
);
const RESUMED: Tokens = ("stay revoked", "stays dead");
const REVOKED: Tokens = ("revoked", "dead");

pub async fn suspend(args: &VerbArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.stop(&args.cluster, output)?;
    let client = args.cluster.client()?;
    let (subject, name) = (
        subject_to_stop(args, &client, &order).await?,
        args.subject.to_string(),
    );
    let name = match &subject.subject {
        Some(Subject::Agent(id)) if args.subject.is_person() => format!("person {id}"),
        _ => name,
    };
    suspend_subject(&args.cluster, &client, &order, subject, name, output).await
}

/// The subject, with the whole id of an agent that was named by its path.
async fn subject_to_stop(
    args: &VerbArgs,
    client: &Client,
    order: &Stop,
) -> Result<v1::Subject, Failure> {
    let mut subject = args.subject.subject()?;
    if let Some(Subject::Agent(name)) = &mut subject.subject {
        *name = if args.subject.is_person() {
            let platforms = order
                .send(client.list_platforms(v1::ListPlatformsRequest::default()))
                .await?;
            person_id(&platforms, name)?
        } else {
            agent_id_to_stop(client, order, name).await?
        };
    }
    Ok(subject)
}

/// The id of the person that a login service calls `name`.
fn person_id(platforms: &v1::ListPlatformsResponse, name: &str) -> Result<String, Failure> {
    if name.starts_with("spiffe://") {
        return Ok(name.to_owned());
    }
    let platforms = platforms
        .platforms
        .iter()
        .filter_map(|it| it.platform.as_ref());
    let rules = platforms.flat_map(|platform| &platform.rules);
    let of_people = rules.filter(|rule| rule.people.is_some());
    let id = |rule: &v1::PlatformRule| {
        let (before, rest) = rule.agent.split_once('{')?;
        let (_, after) = rest.split_once('}')?;
        let is_whole = !after.contains('{');
        is_whole.then(|| format!("{before}{}{after}", SpiffeId::segment_of(name)))
    };
    let ids: BTreeSet<String> = of_people.filter_map(id).collect();
    let mut ids = ids.into_iter();
    match (ids.next(), ids.next()) {
        (Some(id), None) => Ok(id),
        (None, _) => Err(
            Failure::usage("the cluster trusts no service where people sign in").next(
                "if it did before, give the person's whole id, `spiffe://…`, which \
                     `chancery history` and the claim `sub` of a token have",
            ),
        ),
        (Some(one), Some(other)) => Err(Failure::usage(format_args!(
            "several services have people, so this could be `{one}` or `{other}`"
        ))
        .next("say which: `chancery suspend agent ID --reason TEXT`")),
    }
}

/// Suspends a subject, and shows it as `name`.
pub async fn suspend_subject(
    cluster: &ClusterArgs,
    client: &Client,
    order: &Stop,
    subject: v1::Subject,
    name: String,
    output: Output,
) -> Result<(), Failure> {
    let agent = match &subject.subject {
        Some(Subject::Agent(id)) => Some(id.clone()),
        _ => None,
    };
    let request = v1::SuspendRequest {
        meta: order.meta(),
        subject: Some(subject),
    };
    let answer = order.send(client.suspend(request)).await?;
    let committed = order.committed(answer.committed).await?;
    let is_person = name.starts_with("person ");
    let is_instance = name.starts_with("instance ");
    let elsewhere = match agent {
        Some(agent) => Elsewhere::of_stop(cluster, &agent, output).await,
        None => Elsewhere::default(),
    };
    let is_late = !elsewhere.not_yet.is_empty();
    let is_unknown = answer.unknown && !is_person;
    let tokens = if is_unknown { UNKNOWN } else { SUSPENDED };
    show(
        name, tokens, is_unknown, false, elsewhere, committed, output,
    )?;
    if is_late {
        output.note("\nwhere it is not stopped yet, it is as soon as that cluster asks again.");
    }
    if answer.unknown && is_person {
        output.note(
            "\nnobody registers people, so a name that is typed wrongly looks the same: `chancery \
             records find --agent ID` shows whether agents had tokens for this one.",
        );
    } else if answer.unknown && is_instance {
        output.note(
            "\nno instance with that number runs now; if one has ended, what it minted is revoked. \
             `chancery agent instances AGENT` shows those that run.",
        );
    } else if answer.unknown {
        output.note(
            "\nnothing is registered under that name yet; it will be suspended when it is \
             registered. If this is a mistake, `chancery agent list`, `owner list` and `grant-set \
             list` show the right name.",
        );
    }
    Ok(())
}

pub async fn resume(args: &VerbArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.order()?;
    let client = args.cluster.client()?;
    let mut subject = args.subject.subject()?;
    if let Some(Subject::Agent(name)) = &mut subject.subject {
        *name = if args.subject.is_person() {
            let platforms = client
                .list_platforms(v1::ListPlatformsRequest::default())
                .await?;
            person_id(&platforms, name)?
        } else {
            agent_id(&client, name).await?
        };
    }
    let agent = match &subject.subject {
        Some(Subject::Agent(id)) => Some(id.clone()),
        _ => None,
    };
    let request = v1::ResumeRequest {
        meta: order.meta(),
        subject: Some(subject),
    };
    let answer = order.send(client.resume(request)).await?;
    let committed = order.committed(answer.committed).await?;
    let elsewhere = match &agent {
        Some(agent) => Elsewhere::now(&args.cluster, agent).await,
        None => Elsewhere::default(),
    };
    let still_stopped = elsewhere.stopped.join(", ");
    show(
        args.subject.to_string(),
        RESUMED,
        false,
        answer.may_mint_anew,
        Elsewhere::default(),
        committed,
        output,
    )?;
    if let Some(agent) = agent.filter(|_| answer.may_mint_anew) {
        note_instances(&client, &agent, output).await;
    }
    if !still_stopped.is_empty() {
        output.note(&format!(
            "\nnext: it stays stopped in {still_stopped} until somebody resumes it there, too."
        ));
    }
    if !answer.may_mint_anew {
        output.note(
            "\nnext: it cannot mint yet, because something else that covers it is suspended: see \
             `suspended by` in `chancery agent get ID`.",
        );
    }
    Ok(())
}

pub async fn revoke_tokens(args: &VerbArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.stop(&args.cluster, output)?;
    let client = args.cluster.client()?;
    let request = v1::RevokeHeldRequest {
        meta: order.meta(),
        subject: Some(subject_to_stop(args, &client, &order).await?),
    };
    let answer = order
        .send(client.revoke_held(request))
        .await
        .map_err(or_suspend)?;
    let committed = order.committed(answer.committed).await?;
    show(
        args.subject.to_string(),
        REVOKED,
        false,
        answer.may_mint_anew,
        Elsewhere::default(),
        committed,
        output,
    )
}

/// People have tokens and no registration.
fn or_suspend(failure: Failure) -> Failure {
    if failure.reason != reasons::AGENT_UNKNOWN {
        return failure;
    }
    let next = format!(
        "{}; `chancery suspend agent ID` also stops what has no registration, such as a person",
        failure.next
    );
    failure.next(next)
}

/// Says that an agent's instances count again: one of their keys may have been copied.
async fn note_instances(client: &Client, agent: &str, output: Output) {
    let request = v1::ListInstancesRequest {
        agent: agent.to_owned(),
        page_size: 1,
        ..v1::ListInstancesRequest::default()
    };
    let listed = client.list_instances(request).await;
    if listed.is_ok_and(|listed| !listed.instances.is_empty()) {
        output.note(
            "\nits instances can mint again, too: `chancery agent instances` shows them. If the key of \
             one was copied, `chancery suspend instance NUMBER`.",
        );
    }
}

fn show(
    subject: String,
    (text, value): Tokens,
    unknown: bool,
    may_mint_anew: bool,
    elsewhere: Elsewhere,
    committed: CommittedView,
    output: Output,
) -> Result<(), Failure> {
    let view = VerbView {
        subject,
        held: if output.is_json() { value } else { text },
        unknown,
        may_mint_anew,
        elsewhere,
        committed,
    };
    output.record(&view, &COLUMNS)
}
