//! Maintenance: the commands that the leader proposes automatically.
//!
//! Every node runs this task; it acts only while its node leads. Every duration is measured on
//! the node's own monotonic clock, from when *it* applied the step, so a new leader may act
//! late, but never early. `apply` checks each command again.
//!
//! - `seen`: when this process applied the steps that maintenance depends on;
//! - `due`: the commands that are due. Pure.

mod due;
mod seen;

use std::time::Duration;

use chancery_authority::Command;
use chancery_consensus::{Consensus, Missed, Step};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, Clock};
use tracing::{info, warn};

use self::{due::due, seen::StepTimes};

/// How often due commands are looked for.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The pause after a command was rejected or not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How often the nodes' states are compared.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);
/// How long every member and gateway has to support the next cluster version before the leader
/// raises it by itself: until then an upgraded node can go back to its previous build.
const RAISE_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// Runs maintenance until the node stops.
pub async fn run(consensus: Consensus) {
    let mut events = consensus.events();
    let mut times = StepTimes::default();
    catch_up(&consensus, &mut times);
    let (mut comparing, mut next_version) = (None, NextVersion::default());
    let mut interval = tokio::time::interval(CHECK_EVERY);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            // Applied steps come first: a command that they have made needless is not due
            // again.
            biased;
            step = events.next() => match step {
                Err(Missed::Closed) => return,
                Ok(Step::Applied { events, .. }) => times.record_events(&events, SystemClock::boot()),
                Ok(Step::Replaced { .. }) | Err(Missed::Lagged(_)) => catch_up(&consensus, &mut times),
            },
            _ = interval.tick() => {
                // Sample on followers too, so that their timers are already running if they are
                // elected.
                consensus.read_state(|state| times.sample(state, SystemClock::boot()));
                let leads = consensus.leads();
                let next = consensus.next_version().filter(|_| leads);
                let raise = next_version.update(next, SystemClock::boot()).map(Command::RaiseVersion);
                if leads && !run_once(&consensus, &times, raise, &mut comparing).await {
                    interval.reset_after(RETRY_PAUSE);
                }
            }
        }
    }
}

fn catch_up(consensus: &Consensus, times: &mut StepTimes) {
    consensus.read_state(|state| times.catch_up(state, SystemClock::boot()));
}

/// The cluster version after the current one, and since when every member has supported it.
#[derive(Default)]
struct NextVersion(Option<(u32, BootTime)>);

impl NextVersion {
    /// Records `next`, the version that every member supports now. Returns it once it is time
    /// to raise the cluster to it.
    fn update(&mut self, next: Option<u32>, now: BootTime) -> Option<u32> {
        let same = self.0.filter(|(version, _)| Some(*version) == next);
        self.0 = same.or(next.map(|version| (version, now)));
        let (version, since) = self.0?;
        let is_time = now.since(since).is_some_and(|known| known >= RAISE_AFTER);
        is_time.then_some(version)
    }
}

/// Sends the commands that are due, and `also`. Returns whether all of them were accepted.
async fn run_once(
    consensus: &Consensus,
    times: &StepTimes,
    also: Option<Command>,
    comparing: &mut Option<BootTime>,
) -> bool {
    let now = SystemClock.now().boot;
    let wall_ms = consensus
        .leading_time_ms()
        .unwrap_or_else(SystemClock::wall_ms);
    let mut commands = consensus.read_state(|state| due(state, times, wall_ms, now));
    commands.extend(also);
    if let Some((at, digest)) = consensus.compared() {
        commands.push(Command::CompareState { at, digest });
    }
    let mut done = true;
    for command in commands {
        done &= send(consensus, command).await;
    }
    let rested = comparing.and_then(|since| now.since(since));
    if rested.is_none_or(|rested| rested >= COMPARE_EVERY) {
        *comparing = Some(now);
        consensus.begin_comparison();
    }
    done
}

/// Sends a command, and returns whether it was accepted.
async fn send(consensus: &Consensus, command: Command) -> bool {
    // Programs search the audit log for the reason "keeper".
    let Ok(proposal) = consensus.own_proposal(command.clone(), "keeper") else {
        return false;
    };
    let quiet = matches!(command, Command::Tick | Command::CompareState { .. });
    match consensus.propose(proposal, PROPOSAL_WAIT).await {
        Ok(outcome) => match outcome.verdict {
            Ok(_) => {
                if !quiet {
                    info!(?command, "maintenance command applied");
                }
                true
            }
            Err(rejection) => {
                warn!(?command, %rejection, "a maintenance command was rejected");
                false
            }
        },
        // The next check finds it due again, on the node that leads then.
        Err(error) => {
            warn!(?command, %error, "got no response to a maintenance command");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_raised_once_all_members_have_supported_it_for_a_day() {
        let at = |hours: u64| BootTime(hours * 3_600_000_000_000);
        let mut next_version = NextVersion::default();
        assert_eq!(next_version.update(None, at(1)), None);
        assert_eq!(next_version.update(Some(2), at(2)), None);
        assert_eq!(next_version.update(Some(2), at(25)), None);
        assert_eq!(next_version.update(Some(2), at(26)), Some(2));
        // One member went back to the previous build, or was down.
        assert_eq!(next_version.update(None, at(27)), None);
        assert_eq!(next_version.update(Some(2), at(28)), None);
        assert_eq!(next_version.update(Some(2), at(52)), Some(2));
    }
}
