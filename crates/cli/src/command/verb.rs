//! `chancery suspend`, `resume` and `revoke`.

use chancery_admin::{
    ClusterAccess, Failure,
    caller::agent_id,
    federated_status::FederatedStatus,
    other_clusters::{self, ProbedNode},
    person::{namesakes, person_id},
    similar_names::{self, Unregistered, with_hint},
    stop::{Stop, agent_id_to_stop},
    throttle,
    write::CommittedView,
};
use chancery_client::{
    Client, ClusterId,
    reasons::{self, ReasonCode},
    v1::{self, subject::Subject},
};
use chancery_credential::InstanceNumber;
use clap::Args;
use serde::Serialize;

use super::stop_agent::known_agent;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    subject::SubjectArgs,
    write_args::StopWriteArgs,
};

/// Arguments of `suspend`, `resume` and `revoke`.
#[derive(Debug, Args)]
pub struct VerbArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `resume`.
#[derive(Debug, Args)]
pub struct ResumeArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    #[command(flatten)]
    options: ResumeOptions,
}

/// Arguments of `agent resume`.
#[derive(Debug, Args)]
pub struct ResumeAgentArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    agent: String,
    #[command(flatten)]
    options: ResumeOptions,
}

#[derive(Debug, Args)]
struct ResumeOptions {
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Resume even if another operator has suspended the subject in addition to you, if the
    /// removal of one of its keys is waiting for approval, or if that also lifts a throttle
    #[arg(long)]
    force: bool,
}

/// Who had suspended a subject, and why.
#[derive(Serialize)]
struct LiftedView {
    actor: String,
    reason: String,
}

#[derive(Serialize)]
struct VerbView {
    /// Why the command may have missed its target.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    subject: String,
    /// What became of the subject's tokens.
    held: &'static str,
    /// Whether the subject's name is unregistered, and so possibly misspelt.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unknown: bool,
    /// Registered names that differ from an unknown one only in case.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    similar_names: Vec<String>,
    /// Running nodes of other clusters, such as a restored copy, that this command did not affect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_clusters: Vec<ProbedNode>,
    /// How many agents were created from the subject as a template, and are suspended with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    derived_agents: Option<u64>,
    /// The suspensions that a resumption ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lifted: Vec<LiftedView>,
    /// `lifted`, if a resumption ended a throttle.
    #[serde(skip_serializing_if = "Option::is_none")]
    throttle: Option<&'static str>,
    /// Whether the subject can mint new tokens now.
    may_mint_anew: bool,
    /// The suspension's status in the federated clusters that accept this agent.
    elsewhere: FederatedStatus,
    committed: CommittedView,
}

const COLUMNS: [Column; 10] = [
    ("warning", "/warning"),
    ("subject", "/subject"),
    ("throttle", "/throttle"),
    ("its tokens", "/held"),
    ("agents created from it", "/derived_agents"),
    ("can mint again", "/may_mint_anew"),
    ("state", "/committed/reached"),
    ("also stopped in", "/elsewhere/stopped"),
    ("not yet in", "/elsewhere/not_yet"),
    ("consistency token", "/committed/consistency_token"),
];

/// Two labels for what happened to the subject's tokens: the text for tables, and the stable value
/// for JSON output.
type Tokens = (&'static str, &'static str);

const SUSPENDED: Tokens = ("revoked", "dead for good");
const UNKNOWN: Tokens = (
    "revoked, if any: nothing is registered under this name",
    "dead for good",
);
const RESUMED: Tokens = ("stay revoked", "stays dead");
const UNCHANGED: Tokens = ("unchanged", "stays dead");
const REVOKED: Tokens = ("revoked", "dead");

const PERSON: &str = "check the spelling and case of the name: people are not registered, \
    so any name is accepted. `chancery agent instances --person NAME` lists their runs, and \
    `chancery calls --person NAME` their calls";

const NO_ACCOUNT: &str = "no person's account has this name, so check its spelling and case. \
    Whoever has or gets the name is suspended. Their tokens are revoked, even if they have only \
    exchanged an ID token and so have no account. `chancery calls --person NAME` lists their calls";

pub async fn suspend(args: &VerbArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.stop(&args.cluster, output)?;
    let client = args.cluster.client()?;
    let (subject, name) = subject_to_stop(args, &client, &write, output).await?;
    let suspended = suspend_subject(&args.cluster, &client, &write, subject, name, output);
    suspended.await.map(drop)
}

/// Resolves the subject, expanding an agent's or person's name to a SPIFFE ID. Also returns its
/// display name.
async fn subject_to_stop(
    args: &VerbArgs,
    client: &Client,
    write: &Stop,
    output: Output,
) -> Result<(Subject, String), Failure> {
    let subject = args.subject.subject()?.subject;
    let mut subject = subject.ok_or_else(|| {
        Failure::usage(
            "no subject was given: name what to suspend or revoke, as in `agent billing`",
        )
    })?;
    if let Subject::Owner(name) = &subject
        && args.subject.is_tenant()
    {
        super::owner::check_is_tenant(client, name).await?;
    }
    let mut shown = args.subject.to_string();
    if let Subject::Agent(name) = &mut subject {
        if args.subject.is_person() {
            let identity_providers = write
                .retry(client.send(v1::ListPlatformsRequest::default()))
                .await?;
            for other in namesakes(&identity_providers, name) {
                output.note_always(&format!(
                    "the identity provider now gives this name to another account, {other}, \
                     which this command does not affect"
                ));
            }
            *name = person_id(&identity_providers, name)?;
            shown = format!("person {name}");
        } else if args.subject.is_bare_name() {
            // A bare name must be a known agent, because it could be a misspelt kind such as
            // `everything`.
            *name = known_agent(client, write, name).await?;
        } else {
            *name = agent_id_to_stop(client, write, name).await?;
        }
    }
    Ok((subject, shown))
}

fn message(subject: &Subject) -> Option<v1::Subject> {
    Some(v1::Subject {
        subject: Some(subject.clone()),
    })
}

/// Suspends a subject and prints the result, then fails if a misspelt name or another running
/// cluster may have made it ineffective. Returns true if the name is unregistered.
pub async fn suspend_subject(
    cluster: &ClusterAccess,
    client: &Client,
    write: &Stop,
    subject: Subject,
    name: String,
    output: Output,
) -> Result<bool, Failure> {
    let request = v1::SuspendRequest {
        subject: message(&subject),
        ..Default::default()
    };
    let answer = match write.send(client.send(request)).await {
        Ok(answer) => answer,
        Err(failure) => return Err(with_hint(client, &subject, failure).await),
    };
    if answer.resumed {
        let failure = Failure::needs_attention(format_args!(
            "{name} is not suspended: it was resumed after this request was first carried out"
        ));
        return Err(failure.with_reason(ReasonCode::RESUMED_SINCE).next(
            "to suspend it again, repeat the command without --request-id; `chancery history \
             --command RESUME` shows who resumed it",
        ));
    }
    let committed = write.committed(answer.committed).await?;
    let elsewhere = async {
        match &subject {
            Subject::Agent(agent) => FederatedStatus::of_stop(cluster, agent, output.notes()).await,
            _ => FederatedStatus::default(),
        }
    };
    let unregistered = async {
        match answer.unknown {
            true => Some(similar_names::look_up(client, &subject).await),
            false => None,
        }
    };
    let (elsewhere, unregistered, others) =
        tokio::join!(elsewhere, unregistered, serving_others(cluster, &committed));
    let mut view = VerbView::new(name, SUSPENDED, false, committed, output);
    view.elsewhere = elsewhere;
    view.derived_agents = Some(answer.derived_agents).filter(|count| *count > 0);
    let missed =
        unregistered.and_then(|found| view.note_unregistered(&subject, found, output).err());
    let bypassed = view.note_other_clusters(others).err();
    view.show(output)?;
    if !view.elsewhere.not_yet.is_empty() {
        output.note(
            "\nthe clusters listed under `not yet in` will apply the suspension the next time \
         they contact this cluster.",
        );
    }
    missed.or(bypassed).map_or(Ok(view.unknown), Err)
}

/// The nodes that serve clients of another cluster than the one that committed a command.
async fn serving_others(
    cluster: &ClusterAccess,
    committed: &CommittedView,
) -> Result<Vec<ProbedNode>, Failure> {
    let own = ClusterId::of_consistency_token(&committed.consistency_token);
    let mut others = other_clusters::find(cluster, own).await?;
    others.retain(|node| node.serving);
    Ok(others)
}

pub async fn resume(args: &ResumeArgs, output: Output) -> Result<(), Failure> {
    resume_subject(&args.subject, &args.options, output).await
}

pub async fn resume_agent(args: &ResumeAgentArgs, output: Output) -> Result<(), Failure> {
    resume_subject(&SubjectArgs::of_agent(&args.agent), &args.options, output).await
}

async fn resume_subject(
    named: &SubjectArgs,
    args: &ResumeOptions,
    output: Output,
) -> Result<(), Failure> {
    let write = args.write.request()?;
    let client = args.cluster.client()?;
    let mut subject = named.subject()?;
    if let Some(Subject::Agent(name)) = &mut subject.subject {
        *name = if named.is_person() {
            let identity_providers = client.send(v1::ListPlatformsRequest::default()).await?;
            person_id(&identity_providers, name)?
        } else {
            agent_id(&client, name).await?
        };
    }
    let agent = match &subject.subject {
        Some(Subject::Agent(id)) => Some(id.clone()),
        _ => None,
    };
    let was_throttled = match &agent {
        Some(agent) => (throttle::findings(&client, agent).await).is_ok_and(|it| !it.is_empty()),
        None => false,
    };
    let request = v1::ResumeRequest {
        subject: Some(subject),
        guarded: !args.force,
        ..Default::default()
    };
    let answer = write.send(client.send(request)).await?;
    let committed = write.committed(answer.committed).await?;
    let elsewhere = match &agent {
        Some(agent) => FederatedStatus::now(&args.cluster, agent).await,
        None => FederatedStatus::default(),
    };
    let still_stopped = elsewhere.stopped.join(", ");
    let name = match &agent {
        Some(id) if named.is_person() => format!("person {id}"),
        _ => named.to_string(),
    };
    let mut view = VerbView::new(name, RESUMED, answer.may_mint_anew, committed, output);
    view.throttle = was_throttled.then_some("lifted");
    if answer.was_not_suspended && was_throttled {
        view.held = held(UNCHANGED, output);
    } else if answer.was_not_suspended {
        view.warn(
            "there was nothing to resume, because nothing is suspended under this name; `chancery \
             history --command SUSPEND` lists past suspensions",
        );
    }
    let lifted = answer.lifted.into_iter();
    view.lifted =
        (lifted.map(|v1::SuspendedBy { actor, reason }| LiftedView { actor, reason })).collect();
    view.show(output)?;
    if !view.lifted.is_empty() {
        let each = view
            .lifted
            .iter()
            .map(|it| format!("{} ({:?})", it.actor, it.reason));
        output.note(&format!(
            "\nthe lifted suspension was made by {}.",
            each.collect::<Vec<_>>().join(" and ")
        ));
    }
    if let Some(agent) = agent.filter(|_| answer.may_mint_anew && !answer.was_not_suspended) {
        note_instances(&client, &agent, output).await;
    }
    if !still_stopped.is_empty() {
        output.note(&format!(
            "\nnext: the agent stays suspended in {still_stopped} until an operator resumes \
             it there too."
        ));
    }
    if !answer.may_mint_anew {
        output.note(
            "\nnext: minting is still blocked, because another suspension also covers this \
             subject. See `suspended by` in `chancery agent get ID`.",
        );
    }
    Ok(())
}

pub async fn revoke_tokens(args: &VerbArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.stop(&args.cluster, output)?;
    let client = args.cluster.client()?;
    let (subject, name) = subject_to_stop(args, &client, &write, output).await?;
    let request = v1::RevokeHeldRequest {
        subject: message(&subject),
        ..Default::default()
    };
    let answer = match write.send(client.send(request)).await {
        Ok(answer) => answer,
        Err(failure) => return Err(with_hint(&client, &subject, or_suspend(failure)).await),
    };
    let committed = write.committed(answer.committed).await?;
    let others = serving_others(&args.cluster, &committed).await;
    let mut view = VerbView::new(name, REVOKED, answer.may_mint_anew, committed, output);
    if args.subject.is_person() {
        view.warn(PERSON);
    }
    let reached_all = view.note_other_clusters(others);
    view.show(output)?;
    reached_all
}

/// Adds a hint to suspend instead if the subject is unknown, because people hold tokens without
/// being registered.
fn or_suspend(failure: Failure) -> Failure {
    if failure.reason != reasons::AGENT_UNKNOWN {
        return failure;
    }
    let next = format!(
        "{}; to block an unregistered subject, such as a person, use `chancery suspend agent ID`",
        failure.next
    );
    failure.next(next)
}

/// Warns that resuming an agent reactivates its instances, whose keys may have been stolen.
async fn note_instances(client: &Client, agent: &str, output: Output) {
    let request = v1::ListInstancesRequest {
        agent: agent.to_owned(),
        page_size: 1,
        ..v1::ListInstancesRequest::default()
    };
    let listed = client.send(request).await;
    if listed.is_ok_and(|listed| !listed.instances.is_empty()) {
        output.note(
            "\nthe agent's instances can also mint again: `chancery agent instances` lists \
             them. If an instance's key was stolen, run `chancery suspend instance NUMBER`.",
        );
    }
}

impl VerbView {
    fn new(
        subject: String,
        tokens: Tokens,
        may_mint_anew: bool,
        committed: CommittedView,
        output: Output,
    ) -> Self {
        Self {
            warning: None,
            subject,
            held: held(tokens, output),
            unknown: false,
            similar_names: Vec::new(),
            other_clusters: Vec::new(),
            derived_agents: None,
            lifted: Vec::new(),
            throttle: None,
            may_mint_anew,
            elsewhere: FederatedStatus::default(),
            committed,
        }
    }

    fn warn(&mut self, text: &str) {
        self.warning = Some(match self.warning.take() {
            Some(first) => format!("{first}; {text}"),
            None => text.to_owned(),
        });
    }

    /// Adds a warning that the suspended name is unregistered. Fails if a registered name differs
    /// only in case, or if the lookup for such names failed.
    fn note_unregistered(
        &mut self,
        subject: &Subject,
        found: Result<Unregistered, Failure>,
        output: Output,
    ) -> Result<(), Failure> {
        (self.unknown, self.held) = (true, held(UNKNOWN, output));
        if found.as_ref().is_ok_and(|found| found.is_person) {
            self.warn(NO_ACCOUNT);
            "suspended in advance; no known person was stopped"
                .clone_into(&mut self.committed.reached);
            return Ok(());
        }
        if let Subject::GrantSet(name) = subject
            && let Ok(name) = name.parse()
            && InstanceNumber::from_set_name(&name).is_some()
        {
            self.warn(
                "no running instance has that number; `chancery agent instances AGENT` lists \
                 the running instances",
            );
            "no running instance was stopped".clone_into(&mut self.committed.reached);
            return Ok(());
        }
        self.warn(
            "nothing is registered under that name; anything that is registered under it later \
         will be suspended",
        );
        "suspended in advance; nothing registered was stopped"
            .clone_into(&mut self.committed.reached);
        self.similar_names = found
            .map_err(|failure| {
                Failure::needs_attention(format_args!(
                    "{} is not registered, and similar names could not be looked up: {}",
                    self.subject, failure.message
                ))
                .next(
                    "check the name with `chancery agent list`, `chancery owner list` or \
                 `chancery grant-set list`",
                )
            })?
            .similar;
        if self.similar_names.is_empty() {
            return Ok(());
        }
        let similar = self.similar_names.join("` and `");
        let failure = Failure::needs_attention(format_args!(
            "`{similar}` was not suspended: you named {}, which differs in upper or lower \
             case and is not registered",
            self.subject
        ));
        Err(failure.with_reason(ReasonCode::SIMILAR_NAME).next(
            "run the command again with the registered name; use `chancery resume` to end \
             the suspension of the misspelt name",
        ))
    }

    /// Adds a warning about serving nodes of other clusters. Fails if there are any, or if probing
    /// for them failed.
    fn note_other_clusters(
        &mut self,
        others: Result<Vec<ProbedNode>, Failure>,
    ) -> Result<(), Failure> {
        self.other_clusters = others?;
        if self.other_clusters.is_empty() {
            return Ok(());
        }
        let addresses = other_clusters::addresses(&self.other_clusters);
        let text = format!(
            "another cluster serves clients at {addresses}, and this command did not affect that \
         cluster"
        );
        self.warn(&text);
        self.committed.reached.push_str(", in this cluster only");
        let failure = Failure::needs_attention(text);
        Err(failure.with_reason(ReasonCode::OTHER_CLUSTER_SERVES).next(
            "a second running cluster is expected during a restore drill. Otherwise, shut down \
             the nodes of the cluster that should not be in use; `chancery doctor` lists them. If \
             your profile points to the wrong cluster, run `chancery profile pin --endpoint \
             HOST:PORT`, and repeat the command",
        ))
    }

    fn show(&self, output: Output) -> Result<(), Failure> {
        output.record(self, &COLUMNS)
    }
}

const fn held((text, value): Tokens, output: Output) -> &'static str {
    if output.is_json() { value } else { text }
}
