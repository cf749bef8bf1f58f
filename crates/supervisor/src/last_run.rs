//! Detects whether another process has a copy of the instance's key. Each run that reuses a saved
//! key reports itself to the cluster, together with the number of the previous run.

use std::path::PathBuf;

use chancery_admin::{Failure, is_unsupported};
use chancery_admission::replace_public;
use chancery_client::{Client, Error, draw_request_id, reasons::REQUEST_TOO_OLD, v1};
use chancery_credential::SecretHash;
use serde::{Deserialize, Serialize};

use crate::{
    identity::EnrolmentOptions,
    instance_dir::{Instance, turn},
};

/// The name of the file beside the key.
pub(crate) const FILE: &str = "last-run.json";

/// The runs with the key of a directory.
pub(crate) struct LastRun {
    home: PathBuf,
    /// The key was there before this program, which has not said yet that it goes on with it.
    is_continued: bool,
    /// The last run that the cluster and this directory agree about; 0: none.
    known: u64,
    /// The hash of the secret of this run, if nobody else may use the key.
    exclusive: Option<SecretHash>,
    /// Whether the program has to have the key to itself, also where the cluster cannot see to it yet.
    is_exclusive_needed: bool,
}

/// What the file says.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct RunFile {
    /// The last run that the cluster has confirmed; 0: none.
    confirmed: u64,
    /// The run that begins after it. The cluster may know it already.
    next: Option<Next>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Next {
    number: u64,
    /// The hash of the secret of that run, if it has the key to itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exclusive: Option<[u8; 32]>,
    /// The request id, with which a late request is the same as this one.
    asked_ms: u64,
    random: [u8; 16],
}

impl Next {
    fn draw(exclusive: Option<SecretHash>) -> Result<Self, Failure> {
        let mut number = [0; 8];
        getrandom::fill(&mut number).map_err(Failure::local)?;
        let exclusive = exclusive.map(|hash| *hash.as_bytes());
        Self::of(u64::from_be_bytes(number).max(1), exclusive)
    }

    /// The same run, as a new request.
    fn of(number: u64, exclusive: Option<[u8; 32]>) -> Result<Self, Failure> {
        let id = draw_request_id()?;
        let random = id.random.try_into();
        Ok(Self {
            number,
            exclusive,
            asked_ms: id.time_ms,
            random: random.map_err(|_| Failure::unexpected("request id"))?,
        })
    }

    fn request(&self, former: u64) -> v1::BeginRunRequest {
        let id = v1::RequestId {
            time_ms: self.asked_ms,
            random: self.random.to_vec(),
        };
        v1::BeginRunRequest {
            meta: Some(v1::CommandMeta {
                request_id: Some(id),
                ..v1::CommandMeta::default()
            }),
            former,
            number: self.number,
            exclusive_sha256: self.exclusive.map(Vec::from).unwrap_or_default(),
        }
    }
}

impl LastRun {
    /// To be called before a key is made.
    pub(crate) fn of(of: &EnrolmentOptions, instance: &Instance) -> Self {
        Self {
            home: instance.home.clone(),
            is_continued: instance.is_kept(),
            known: 0,
            exclusive: instance.run_hash(),
            is_exclusive_needed: of.shares_key,
        }
    }

    /// Begins a run that has the key to itself, before anything else is asked with the key. The caller has the
    /// directory's turn.
    pub(crate) async fn begin_exclusive(&mut self, client: &Client) -> Result<(), Failure> {
        match self.exclusive {
            Some(_) => self.begin_in_turn(client).await,
            None => Ok(()),
        }
    }

    /// Begins a run, unless the key was made by this program.
    pub(crate) async fn begin_if_continued(&mut self, client: &Client) -> Result<(), Failure> {
        match self.is_continued {
            true => self.begin(client).await,
            false => Ok(()),
        }
    }

    /// Begins another run if the cluster knows one that is not from this directory. It then finds two
    /// that follow the same one.
    pub(crate) async fn follow(
        &mut self,
        client: &Client,
        who: &v1::WhoAmIResponse,
    ) -> Result<(), Failure> {
        if self.is_continued {
            return self.begin(client).await;
        }
        if who.run == self.known {
            return Ok(());
        }
        let kept = {
            let _turn = turn(&self.home).await?;
            self.read()?
        };
        if who.run == kept.confirmed {
            self.known = who.run;
            return Ok(());
        }
        self.begin(client).await
    }

    /// Keeps the number before the cluster learns it, so that a lost answer is no second run.
    async fn begin(&mut self, client: &Client) -> Result<(), Failure> {
        let _turn = turn(&self.home).await?;
        self.begin_in_turn(client).await
    }

    async fn begin_in_turn(&mut self, client: &Client) -> Result<(), Failure> {
        let mut kept = self.read()?;
        // A copy of the directory may have the number, too, and begin the same run. The one after it
        // tells them apart.
        let runs = if kept.next.is_some() { 2 } else { 1 };
        for _ in 0..runs {
            let next = match kept.next {
                Some(next) => next,
                None => Next::draw(self.exclusive)?,
            };
            kept.next = Some(next);
            self.write(kept)?;
            match client.begin_run(&next.request(kept.confirmed)).await {
                Ok(()) => {}
                Err(error) if is_refused_as(&error, &[NOT_AN_INSTANCE]) => break,
                Err(error)
                    if is_not_counted(&error)
                        && !(self.exclusive.is_some() && self.is_exclusive_needed) =>
                {
                    return Ok(());
                }
                Err(error) => {
                    if is_refused_as(&error, &[REQUEST_TOO_OLD, REQUEST_REUSED]) {
                        kept.next = Some(Next::of(next.number, next.exclusive)?);
                        self.write(kept)?;
                    }
                    return Err(error.into());
                }
            }
            kept = RunFile {
                confirmed: next.number,
                next: None,
            };
            self.write(kept)?;
            self.known = next.number;
        }
        self.is_continued = false;
        Ok(())
    }

    fn read(&self) -> Result<RunFile, Failure> {
        let file = self.home.join(FILE);
        let exists = file.try_exists().map_err(|error| {
            Failure::local(format_args!("`{}`: {error}", file.display()))
                .next("make the directory readable by the user who runs this command")
        })?;
        if !exists {
            return Ok(RunFile::default());
        }
        let text = chancery_admission::read(&file)?;
        serde_json::from_str(&text).map_err(|_| {
            let file = file.display();
            Failure::local(format_args!(
                "`{file}` is damaged, so a stolen copy of the key cannot be detected"
            ))
            .next(
                "after the program exits, delete the directory that contains the damaged file; \
                 the next run creates a new key",
            )
        })
    }

    fn write(&self, kept: RunFile) -> Result<(), Failure> {
        let text = serde_json::to_string(&kept).map_err(Failure::local)?;
        Ok(replace_public(&self.home.join(FILE), text.as_bytes())?)
    }
}

/// The refusal of a program that calls with a key that its agent has for several.
const NOT_AN_INSTANCE: &str = "NOT_AN_INSTANCE";
const REQUEST_REUSED: &str = "REQUEST_REUSED";

fn is_refused_as(error: &Error, reasons: &[&str]) -> bool {
    matches!(error, Error::Refused(refusal) if reasons.contains(&&*refusal.reason))
}

/// Whether no node counts runs yet: its release, or the cluster's version, is older.
fn is_not_counted(error: &Error) -> bool {
    is_unsupported(error) || is_refused_as(error, &["VERSION_TOO_LOW"])
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn a_node_without_the_begin_run_rpc_means_that_runs_are_not_tracked() {
        let denied = |reason: &str| {
            Error::Refused(chancery_client::Refusal {
                code: Code::PermissionDenied,
                reason: reason.to_owned(),
                message: String::new(),
                remedy: String::new(),
                retry_after: None,
            })
        };
        assert!(is_not_counted(&denied("METHOD_NOT_IN_TABLE")));
        assert!(!is_not_counted(&denied("AGENT_SUSPENDED")));
    }
}
