//! Keeps an instance enrolled while its process runs, and enrols again if it is removed.

use std::sync::Arc;

use chancery_admin::{Failure, Notes, caller::who_am_i};
use chancery_client::{Client, Error, api};
use chancery_workload::Agent;
use tokio::sync::watch;

use crate::{
    identity::{EnrolmentOptions, UNKNOWN_KEY, identity},
    instance_dir::Instance,
    last_run::LastRun,
};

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
    /// Whether the instance was removed, and enrolling again requires a new secret.
    pub(crate) needs_new_secret: bool,
}

impl InstanceSession {
    /// Reuses the saved instance or enrols a new one. Also returns the cluster's `WhoAmI` response.
    pub async fn begin(
        options: &EnrolmentOptions,
        instance: &Instance,
        agent: &watch::Sender<Option<Arc<Agent>>>,
        notes: Notes,
    ) -> Result<(Self, api::WhoAmIResponse), Failure> {
        let mut run = LastRun::of(options, instance);
        let who = identity(options, instance, &mut run, notes).await?;
        let session = Self {
            options: options.clone(),
            instance: instance.clone(),
            run,
            notes,
            agent: agent.clone(),
            client: instance.client()?,
            is_removed: false,
            needs_new_secret: false,
        };
        Agent::publish(agent, &session.client, Ok(&who.to_released()));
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

    /// Polls the agent's grants and revocations, which also keeps the instance from expiring.
    /// Enrols again if the instance is gone.
    pub async fn refresh(&mut self) -> Result<api::WhoAmIResponse, Failure> {
        let outcome = who_am_i(&self.client).await;
        let released = outcome.as_ref().map(api::WhoAmIResponse::to_released);
        Agent::publish(
            &self.agent,
            &self.client,
            released.as_ref().map_err(|failure| *failure),
        );
        (self.is_removed, self.needs_new_secret) = (false, false);
        match outcome {
            Err(Error::Refused(refusal)) if refusal.reason == UNKNOWN_KEY => {
                let (options, instance) = (&self.options, &self.instance);
                self.run = LastRun::of(options, instance);
                let enrolled = identity(options, instance, &mut self.run, self.notes).await;
                self.is_removed = enrolled.is_err();
                self.needs_new_secret = enrolled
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
                Agent::publish(&self.agent, &self.client, Ok(&who.to_released()));
                Ok(who)
            }
            answer => Ok(answer?),
        }
    }

    /// Checks whether another process is using a copy of the instance's key.
    pub async fn detect_copied_key(&mut self, who: &api::WhoAmIResponse) -> Result<(), Failure> {
        match self.instance.run {
            // With exclusive use, the cluster itself detects the first call with a copied key.
            Some(_) => Ok(()),
            None => self.run.follow(&self.client, who).await,
        }
    }
}
