//! Detects whether another process has a copy of the instance's key. Each run that reuses a saved
//! key reports itself to the cluster, together with the number of the previous run.

use std::path::PathBuf;

use chancery_admin::Failure;
use chancery_client::{Client, Error, draw_request_id, reasons, reasons::REQUEST_TOO_OLD, v1};
use chancery_credential::SecretHash;
use chancery_files::managed::replace_public;
use serde::{Deserialize, Serialize};

use crate::instance_dir::{Instance, lock_enrolment};

/// The file in the instance's directory that stores the last run's number.
pub(crate) const FILE: &str = "last-run.json";

/// Tracks the sequence of runs that used an instance's key, to detect a copied key.
pub(crate) struct LastRun {
    home: PathBuf,
    /// Whether this run reuses a saved key and has not reported that to the cluster yet.
    is_continued: bool,
    /// The number of the last run that the cluster and this directory both know; 0 if none.
    known: u64,
    /// The hash of the secret of this run, if nobody else may use the key.
    exclusive: Option<SecretHash>,
}

/// The content of `last-run.json`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct RunFile {
    /// The last run that the cluster has confirmed; 0: none.
    confirmed: u64,
    /// The next run, which is unconfirmed but may have reached the cluster.
    next: Option<Next>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Next {
    number: u64,
    /// The hash of the run's secret, if the run has exclusive use of the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exclusive: Option<[u8; 32]>,
    /// The timestamp of the request ID. It is saved with `random`, so that a retry is idempotent.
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

    /// Creates the record of run `number`, with a new request ID.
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

    fn request(&self, previous: u64) -> v1::BeginRunRequest {
        let id = v1::RequestId {
            time_ms: self.asked_ms,
            random: self.random.to_vec(),
        };
        v1::BeginRunRequest {
            meta: Some(v1::CommandMeta {
                request_id: Some(id),
                ..v1::CommandMeta::default()
            }),
            former: previous,
            number: self.number,
            exclusive_sha256: self.exclusive.map(Vec::from).unwrap_or_default(),
        }
    }
}

impl LastRun {
    /// Creates the run tracker. Call it before enrolling, because it checks whether a saved key
    /// already exists.
    pub(crate) fn of(instance: &Instance) -> Self {
        Self {
            home: instance.home.clone(),
            is_continued: instance.has_saved_profile(),
            known: 0,
            exclusive: instance.run_hash(),
        }
    }

    /// Registers this run if it has exclusive use of the key. This must be the first call with the
    /// key, and the caller must hold the enrolment lock.
    pub(crate) async fn begin_exclusive(&mut self, client: &Client) -> Result<(), Failure> {
        match self.exclusive {
            Some(_) => self.begin_locked(client).await,
            None => Ok(()),
        }
    }

    /// Registers this run with the cluster if it reuses a saved key.
    pub(crate) async fn begin_if_continued(&mut self, client: &Client) -> Result<(), Failure> {
        match self.is_continued {
            true => self.begin(client).await,
            false => Ok(()),
        }
    }

    /// Registers a new run if the cluster's latest run did not come from this directory. The
    /// cluster then sees two runs with the same predecessor, which reveals a copied key.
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
        let saved = {
            let _lock = lock_enrolment(&self.home).await?;
            self.read()?
        };
        if who.run == saved.confirmed {
            self.known = who.run;
            return Ok(());
        }
        self.begin(client).await
    }

    /// Registers a run. Its number is saved first, so that a retry after a lost response is not
    /// taken for a second run.
    async fn begin(&mut self, client: &Client) -> Result<(), Failure> {
        let _lock = lock_enrolment(&self.home).await?;
        self.begin_locked(client).await
    }

    async fn begin_locked(&mut self, client: &Client) -> Result<(), Failure> {
        let mut saved = self.read()?;
        // A copy of the directory may hold the same unconfirmed run number. A second run, with a
        // new number, tells the two apart.
        let runs = if saved.next.is_some() { 2 } else { 1 };
        for _ in 0..runs {
            let next = match saved.next {
                Some(next) => next,
                None => Next::draw(self.exclusive)?,
            };
            saved.next = Some(next);
            self.write(saved)?;
            match client.begin_run(&next.request(saved.confirmed)).await {
                Ok(()) => {}
                Err(error) if is_refused_as(&error, &[reasons::NOT_AN_INSTANCE]) => break,
                Err(error) => {
                    if is_refused_as(&error, &[REQUEST_TOO_OLD, reasons::REQUEST_REUSED]) {
                        saved.next = Some(Next::of(next.number, next.exclusive)?);
                        self.write(saved)?;
                    }
                    return Err(error.into());
                }
            }
            saved = RunFile {
                confirmed: next.number,
                next: None,
            };
            self.write(saved)?;
            self.known = next.number;
        }
        self.is_continued = false;
        Ok(())
    }

    fn read(&self) -> Result<RunFile, Failure> {
        let file = self.home.join(FILE);
        let exists = file.try_exists().map_err(|error| {
            Failure::of_file(&file, error)
                .next("make the directory readable by the user who runs this command")
        })?;
        if !exists {
            return Ok(RunFile::default());
        }
        let text = chancery_files::managed::read(&file)?;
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

    fn write(&self, saved: RunFile) -> Result<(), Failure> {
        let text = serde_json::to_string(&saved).map_err(Failure::local)?;
        Ok(replace_public(&self.home.join(FILE), text.as_bytes())?)
    }
}

fn is_refused_as(error: &Error, reasons: &[&str]) -> bool {
    matches!(error, Error::Refused(refusal) if reasons.contains(&&*refusal.reason))
}
