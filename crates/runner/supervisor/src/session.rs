//! Keeps an instance enrolled while its process runs, and enrols again if it is lost.

use std::{sync::Arc, time::Duration};

use chancery_admin::{Failure, Notes, caller::who_am_i};
use chancery_client::{
    BootTime, Client, ClusterId, Error, OTHER_CLUSTER, SystemClock, reasons, v1,
};
use chancery_workload::Agent;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    exposure::ReadableKeys,
    identity::{EnrolmentOptions, identity},
    instance_dir::Instance,
    last_run::LastRun,
    person::Confirmer,
    root_copy::RootCopy,
};

/// The instance of an operator's run cannot have expired sooner after its last call. It lasts 45
/// minutes from its last renewal, which is due after an eighth of that.
const SHORTEST_EXPIRY: Duration = Duration::from_secs(38 * 60);

/// An enrolled instance, which enrols again if it expires or is removed.
pub struct InstanceSession {
    options: EnrolmentOptions,
    instance: Instance,
    run: LastRun,
    notes: Notes,
    /// Publishes the agent's state after each `WhoAmI` call.
    agent: watch::Sender<Option<Arc<Agent>>>,
    /// A client that authenticates as the instance.
    pub client: Client,
    /// Whether the last [`Self::refresh`] found the instance removed, and could not enrol again.
    pub(crate) is_removed: bool,
    /// Whether the last [`Self::refresh`] found that the run cannot continue.
    pub(crate) is_over: bool,
    /// Whether a command removed the interactive run's last lost instance.
    is_ended: bool,
    /// When a node last recognized the instance.
    recognized_at: BootTime,
    /// The cluster in which an operator's run has enrolled.
    cluster: Option<ClusterId>,
    confirmer: Option<Confirmer>,
    readable_keys: ReadableKeys,
    _following_root: Option<AbortOnDropHandle<()>>,
}

impl InstanceSession {
    /// Reuses the saved instance or enrols a new one. Also returns the cluster's `WhoAmI` response.
    pub async fn begin(
        options: &EnrolmentOptions,
        instance: &Instance,
        agent: &watch::Sender<Option<Arc<Agent>>>,
        notes: Notes,
    ) -> Result<(Self, v1::WhoAmIResponse), Failure> {
        let mut run = LastRun::of(instance);
        let is_saved = instance.has_saved_profile();
        let root = RootCopy::begin(options, instance);
        let who = identity(options, instance, &mut run, notes).await?;
        let client = instance.client()?;
        let is_started = !is_saved && options.starter().is_some();
        let mut readable_keys = ReadableKeys::of(options, is_started.then_some(who.instance));
        readable_keys
            .report(&instance.home, &client, who.instance)
            .await?;
        let confirmer = match options.login().cloned().zip(who.person.as_ref()) {
            Some((login, person)) => Some(Confirmer::start(login, &client, person, notes).await?),
            None => None,
        };
        let session = Self {
            recognized_at: SystemClock::boot(),
            cluster: cluster_of(options, &client).await,
            confirmer,
            readable_keys,
            _following_root: root.map(|it| AbortOnDropHandle::new(tokio::spawn(it.follow()))),
            options: options.pinned_to(&who.principal),
            instance: instance.clone(),
            run,
            notes,
            agent: agent.clone(),
            client,
            is_removed: false,
            is_over: false,
            is_ended: false,
        };
        Agent::publish(agent, &session.client, Ok(&who));
        Ok((session, who))
    }

    /// Registers this run with the cluster if it reuses a saved key. Does nothing for an exclusive
    /// run, which is already registered.
    pub async fn register_run(&mut self) -> Result<(), Failure> {
        match self.instance.run {
            Some(_) => Ok(()),
            None => self.run.begin_if_continued(&self.client).await,
        }
    }

    /// Why the run may no longer act for its person, once that is so.
    pub(crate) fn lost_person(&self) -> Option<Failure> {
        self.confirmer.as_ref()?.ended()
    }

    /// Polls the agent's grants and revocations, which also keeps the instance from expiring.
    /// Enrols again if the instance is gone, unless it acted for a person.
    pub async fn refresh(&mut self) -> Result<v1::WhoAmIResponse, Failure> {
        let who = self.poll().await;
        self.is_over |= (who.as_ref()).is_err_and(|it| crate::person::is_suspension(&it.reason));
        let who = who?;
        self.recognized_at = SystemClock::boot();
        if let Some(confirmer) = &self.confirmer {
            confirmer.follow(&self.client, &who);
        }
        // Ignore a failure to report the keys, because the next poll tries again.
        let _ = (self.readable_keys)
            .report(&self.instance.home, &self.client, who.instance)
            .await;
        Ok(who)
    }

    /// Whether an unknown instance of an operator's run has neither expired nor been lost in a restore.
    async fn was_ended(&self) -> Result<bool, Failure> {
        let idle = SystemClock::boot().since(self.recognized_at);
        if self.options.starter().is_none() || idle.is_some_and(|it| it >= SHORTEST_EXPIRY) {
            return Ok(false);
        }
        let Some(cluster) = self.cluster else {
            return Ok(true);
        };
        // Any call that an unknown key may make shows whether this is still the same cluster.
        let client = self.instance.client()?.pinned_to(cluster);
        match client.send(v1::ListSignInsRequest::default()).await {
            Err(error) if error.reason() == Some(OTHER_CLUSTER) => Ok(false),
            Ok(_) | Err(Error::Refused(_)) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    async fn poll(&mut self) -> Result<v1::WhoAmIResponse, Failure> {
        let outcome = who_am_i(&self.client).await;
        Agent::publish(&self.agent, &self.client, outcome.as_ref());
        let was_lost = self.is_removed;
        (self.is_removed, self.is_over) = (false, false);
        match outcome {
            Err(Error::Refused(refusal)) if refusal.reason == reasons::UNKNOWN_KEY => {
                // The causes cannot be told apart, and enrolling again would undo a stop.
                if self.options.login().is_some() {
                    self.is_over = true;
                    let why = "the run was stopped, had no access for a week, or was lost in a \
                               restore; or its agent was removed";
                    return Err(Failure::refused(why).with_relayed_reason(refusal.reason));
                }
                if !was_lost {
                    self.is_ended = self.was_ended().await?;
                }
                let (options, instance) = (&self.options, &self.instance);
                self.run = LastRun::of(instance);
                let enrolled = identity(options, instance, &mut self.run, self.notes).await;
                self.is_removed = enrolled.is_err();
                if self.is_ended
                    && enrolled
                        .as_ref()
                        .is_err_and(|it| it.reason == reasons::UNKNOWN_KEY)
                {
                    self.is_over = true;
                    let why = "the run was ended, because the operator who started it was removed";
                    return Err(Failure::refused(why)
                        .next("an auditor can see who did that with `chancery history`")
                        .with_relayed_reason(refusal.reason));
                }
                self.is_over = enrolled
                    .as_ref()
                    .is_err_and(|it| options.needs_new_secret(it));
                let who = enrolled.map_err(|failure| Failure {
                    message: format!(
                        "the instance has expired, was ended or was lost in a restore, and could \
                         not enrol again: {}",
                        failure.message
                    ),
                    ..failure
                })?;
                self.client = self.instance.client()?;
                self.cluster = cluster_of(options, &self.client).await;
                Agent::publish(&self.agent, &self.client, Ok(&who));
                Ok(who)
            }
            answer => Ok(answer?),
        }
    }

    /// Checks whether another process is using a copy of the instance's key.
    pub async fn detect_copied_key(&mut self, who: &v1::WhoAmIResponse) -> Result<(), Failure> {
        match self.instance.run {
            // With exclusive use, the cluster itself detects the first call with a copied key.
            Some(_) => Ok(()),
            None => self.run.follow(&self.client, who).await,
        }
    }
}

/// The ID of the cluster, if an operator has started the run.
async fn cluster_of(options: &EnrolmentOptions, client: &Client) -> Option<ClusterId> {
    options.starter().filter(|_| options.login().is_none())?;
    let keys = client.send(v1::ListKeysRequest::default()).await.ok()?;
    ClusterId::of_consistency_token(&keys.consistency_token)
}
