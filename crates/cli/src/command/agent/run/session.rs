//! Keeps an instance enrolled while its process runs, and enrols again if it is removed.

use std::sync::Arc;

use chancery_client::{Client, Error, v1};
use chancery_workload::Agent;
use tokio::sync::watch;

use super::{
    home::Instance,
    identity::{EnrolmentOptions, UNKNOWN_KEY, identity},
    last_run::LastRun,
};
use crate::{caller::who_am_i, failure::Failure, output::Output};

/// Keeps the instance: one that has ended enrols again.
pub(crate) struct InstanceSession {
    of: EnrolmentOptions,
    instance: Instance,
    run: LastRun,
    output: Output,
    /// Receives every answer of the cluster about the instance.
    agent: watch::Sender<Option<Arc<Agent>>>,
    /// Calls as the instance.
    pub(crate) client: Client,
    /// Whether the last [`Self::ask`] found the instance removed, and could not enrol again.
    pub(super) is_removed: bool,
    /// Whether, in addition, only a new enrolment secret can help.
    pub(super) is_stranded: bool,
}

impl InstanceSession {
    /// Goes on as the instance of an earlier run, or enrols. Returns what the cluster says about it, too.
    pub(crate) async fn begin(
        of: &EnrolmentOptions,
        instance: &Instance,
        agent: &watch::Sender<Option<Arc<Agent>>>,
        output: Output,
    ) -> Result<(Self, v1::WhoAmIResponse), Failure> {
        let mut run = LastRun::of(of, instance);
        let who = identity(of, instance, &mut run, output).await?;
        let holder = Self {
            of: of.clone(),
            instance: instance.clone(),
            run,
            output,
            agent: agent.clone(),
            client: instance.client()?,
            is_removed: false,
            is_stranded: false,
        };
        Agent::publish(agent, &holder.client, Ok(&who));
        Ok((holder, who))
    }

    /// Says that this program goes on with a key that was there before, if that is so.
    pub(crate) async fn say_so(&mut self) -> Result<(), Failure> {
        match self.instance.run {
            Some(_) => Ok(()),
            None => self.run.begin_if_continued(&self.client).await,
        }
    }

    /// Asks what the agent may mint now, and what of it is revoked. That also keeps the instance from ending.
    pub(crate) async fn ask(&mut self) -> Result<v1::WhoAmIResponse, Failure> {
        let outcome = who_am_i(&self.client).await;
        Agent::publish(&self.agent, &self.client, outcome.as_ref());
        (self.is_removed, self.is_stranded) = (false, false);
        match outcome {
            Err(Error::Refused(refusal)) if refusal.reason == UNKNOWN_KEY => {
                let (of, instance) = (&self.of, &self.instance);
                self.run = LastRun::of(of, instance);
                let enrolled = identity(of, instance, &mut self.run, self.output).await;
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
    pub(crate) async fn find_copy(&mut self, who: &v1::WhoAmIResponse) -> Result<(), Failure> {
        match self.instance.run {
            // The first call with a copy has shown it.
            Some(_) => Ok(()),
            None => self.run.follow(&self.client, who).await,
        }
    }
}
