//! Keeps an instance enrolled while its process runs, and enrols again if it is removed.

use std::sync::Arc;

use chancery_admin::{Failure, Notes, caller::who_am_i};
use chancery_client::{Client, Error, v1};
use chancery_workload::Agent;
use tokio::sync::watch;

use crate::{
    identity::{EnrolmentOptions, UNKNOWN_KEY, identity},
    instance_dir::Instance,
    last_run::LastRun,
};

/// Keeps the instance: one that has ended enrols again.
pub struct InstanceSession {
    of: EnrolmentOptions,
    instance: Instance,
    run: LastRun,
    notes: Notes,
    /// Receives every answer of the cluster about the instance.
    agent: watch::Sender<Option<Arc<Agent>>>,
    /// Calls as the instance.
    pub client: Client,
    /// Whether the last [`Self::ask`] found the instance removed, and could not enrol again.
    pub(crate) is_removed: bool,
    /// Whether, in addition, only a new enrolment secret can help.
    pub(crate) is_stranded: bool,
}

impl InstanceSession {
    /// Goes on as the instance of an earlier run, or enrols. Returns what the cluster says about it, too.
    pub async fn begin(
        of: &EnrolmentOptions,
        instance: &Instance,
        agent: &watch::Sender<Option<Arc<Agent>>>,
        notes: Notes,
    ) -> Result<(Self, v1::WhoAmIResponse), Failure> {
        let mut run = LastRun::of(of, instance);
        let who = identity(of, instance, &mut run, notes).await?;
        let holder = Self {
            of: of.clone(),
            instance: instance.clone(),
            run,
            notes,
            agent: agent.clone(),
            client: instance.client()?,
            is_removed: false,
            is_stranded: false,
        };
        Agent::publish(agent, &holder.client, Ok(&who));
        Ok((holder, who))
    }

    /// Says that this program goes on with a key that was there before, if that is so.
    pub async fn say_so(&mut self) -> Result<(), Failure> {
        match self.instance.run {
            Some(_) => Ok(()),
            None => self.run.begin_if_continued(&self.client).await,
        }
    }

    /// Asks what the agent may mint now, and what of it is revoked. That also keeps the instance from ending.
    pub async fn ask(&mut self) -> Result<v1::WhoAmIResponse, Failure> {
        let outcome = who_am_i(&self.client).await;
        Agent::publish(&self.agent, &self.client, outcome.as_ref());
        (self.is_removed, self.is_stranded) = (false, false);
        match outcome {
            Err(Error::Refused(refusal)) if refusal.reason == UNKNOWN_KEY => {
                let (of, instance) = (&self.of, &self.instance);
                self.run = LastRun::of(of, instance);
                let enrolled = identity(of, instance, &mut self.run, self.notes).await;
                self.is_removed = enrolled.is_err();
                self.is_stranded = enrolled.as_ref().is_err_and(|it| of.needs_new_secret(it));
                let who = enrolled.map_err(|failure| Failure {
                    message: format!(
                        "the instance has expired, was ended or was lost in a restore, and could \
                         not enrol again: {}",
                        failure.message
                    ),
                    ..failure
                })?;
                self.client = self.instance.client()?;
                Agent::publish(&self.agent, &self.client, Ok(&who));
                Ok(who)
            }
            answer => Ok(answer?),
        }
    }

    /// Looks whether another program goes on with a copy of the key.
    pub async fn find_copy(&mut self, who: &v1::WhoAmIResponse) -> Result<(), Failure> {
        match self.instance.run {
            // The first call with a copy has shown it.
            Some(_) => Ok(()),
            None => self.run.follow(&self.client, who).await,
        }
    }
}
