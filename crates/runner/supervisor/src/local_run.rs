//! Keeps a run's entry in this machine's list of runs, which the console shows.

use std::{
    env, mem,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_admin::local_runs::{self, Intervention, LocalRun, cluster_key};
use chancery_client::Profile;
use chancery_connection::account::now_ms;
use parking_lot::Mutex;

use crate::{Instance, RunOptions};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of refused calls in a run's entry. Sandbox warnings are exempt, because the
/// sandbox limits their number itself.
const MAX_CALLS: usize = 200;
const MAX_CALLS_PER_REASON: usize = 50;

/// Clones are the same entry. A run works even if it cannot be saved.
#[derive(Clone)]
pub(crate) struct LocalRunWriter(Arc<Mutex<LocalRun>>);

impl LocalRunWriter {
    /// `run` has the fields that identify the run.
    pub(crate) fn begin(options: &RunOptions, instance: &Instance, run: LocalRun) -> Self {
        let words = options.command.iter();
        let words = words.map(|it| it.to_string_lossy().into_owned());
        let profile = Profile::read(&instance.home).ok();
        let root = profile.and_then(|it| std::fs::read_to_string(instance.home.join(it.root)).ok());
        let program = options
            .command
            .first()
            .map(Path::new)
            .and_then(Path::file_name);
        let run = LocalRun {
            cluster: cluster_key(&root.unwrap_or_default()),
            program: program.unwrap_or_default().to_string_lossy().into_owned(),
            command: options.records_command.then(|| words.collect()),
            directory: env::current_dir().unwrap_or_default().display().to_string(),
            is_isolated: options.isolation.is_some(),
            is_subscription: options.is_subscription,
            started_ms: now_ms(),
            ..run
        };
        let _ = run.save();
        Self(Arc::new(Mutex::new(run)))
    }

    pub(crate) fn add_blocked(&self, host: &str, option: &str) {
        let mut run = self.0.lock();
        run.blocked.insert(host.to_owned(), option.to_owned());
        let _ = run.save();
    }

    pub(crate) fn explain_block(&self, host: &str, why: &str) {
        self.0
            .lock()
            .block_reasons
            .insert(host.to_owned(), why.to_owned());
    }

    /// Adds a refused call or a sandbox warning to the run's entry. Returns false if it was
    /// dropped, as a duplicate or because of a limit.
    pub(crate) fn add(&self, new: Intervention) -> bool {
        let mut run = self.0.lock();
        let all = &run.interventions;
        let alike = all.iter().filter(|it| it.reason == new.reason).count();
        let fits = new.reason.is_empty() || all.len() < MAX_CALLS && alike < MAX_CALLS_PER_REASON;
        if all.contains(&new) || !fits && mem::replace(&mut run.omits_calls, true) {
            return false;
        }
        run.interventions.extend(fits.then_some(new));
        run.intervened_ms = now_ms();
        let _ = run.save();
        fits
    }

    /// Keeps the instance number in the run's entry up to date. The number changes when the run
    /// enrols again, as after the machine has slept for long.
    pub(crate) async fn follow(self, instance: Arc<AtomicU64>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (mut run, number) = (self.0.lock(), instance.load(Ordering::Relaxed));
            if mem::replace(&mut run.instance, number) != number {
                let _ = run.save();
            }
        }
    }

    pub(crate) fn end(&self, outcome: String) {
        let mut run = self.0.lock();
        (run.ended_ms, run.outcome) = (Some(now_ms()), outcome);
        let _ = run.save();
        local_runs::forget_oldest();
    }
}
