//! The anomalies that are detected. Each signal is one simple rule, so that an on-call operator can
//! see why it fired.

use std::net::IpAddr;

use arcstr::ArcStr;
use chancery_credential::InstanceNumber;
use chancery_reasons as reasons;

use crate::{AgentActivity, DAY_S, RateWindow, UsedResource};

/// An agent that mints nothing for this long is considered dormant.
pub(crate) const DORMANT_S: u64 = 30 * DAY_S;
/// First use of a resource is reported only after this long without a new one of the same kind.
pub(crate) const QUIET_S: u64 = 14 * DAY_S;
/// How much history an agent needs before its rate is checked.
const MIN_HISTORY_S: u64 = 7 * DAY_S;
/// New networks are not reported for an agent that already calls from more than this many.
pub(crate) const FEW_NETWORKS: usize = 4;
/// This many refused requests in ten minutes, across `MANY_AUDIENCES` audiences, indicate probing.
pub(crate) const MANY_REFUSED: u64 = 20;
pub(crate) const MANY_AUDIENCES: usize = 3;
/// The reason codes for requests that no grant allows.
pub(crate) const NOT_ALLOWED: [&str; 2] = [reasons::NOT_GRANTED, reasons::TOOL_CALLS_NOT_GRANTED];

const CALL_PACE: &str = "call-pace";
const REFUSED_CALLS: &str = "refused-calls";

/// A signal's confidence level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Worth reviewing. Expect a few false positives a day per 10,000 agents.
    Notice,
    /// High confidence: false positives are rare.
    Alert,
}

/// An anomaly in an agent's behaviour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Signal {
    /// The agent's mint rate exceeded its peak of the last four weeks.
    Pace {
        /// The length of the window.
        span: RateWindow,
        /// The tokens minted in the window.
        minted: u64,
        /// The agent's previous highest number of mints in a window of the same length.
        busiest: u64,
        /// Notice or alert, depending on how far the peak was exceeded.
        level: Level,
    },
    /// The agent's call rate exceeded its peak of the last four weeks.
    CallPace {
        /// The length of the window in which the calls were counted.
        span: RateWindow,
        /// The number of accepted calls in the window.
        calls: u64,
        /// The agent's previous highest number of calls in a window of the same length.
        busiest: u64,
        /// Notice or alert, depending on how far the peak was exceeded.
        level: Level,
    },
    /// Services refused many of the agent's calls.
    RefusedCalls {
        /// The number of refused calls within ten minutes.
        refused: u64,
    },
    /// The agent used a resource for the first time, after two weeks without a new one.
    New(UsedResource),
    /// The agent repeatedly requested tokens that it is not granted, for several audiences.
    Probing {
        /// The number of refused requests within ten minutes.
        refused: u64,
    },
    /// The agent minted a token after at least 30 days without a mint.
    ActiveAfterDormancy {
        /// The number of days without a mint.
        silent_days: u64,
    },
    /// A caller used a key that was removed from the agent.
    RemovedKey {
        /// The caller's network.
        network: ArcStr,
    },
    /// An instance minted from two alternating addresses, so its key was copied.
    AlternatingAddresses {
        /// The instance.
        instance: InstanceNumber,
        /// The two addresses, sorted.
        addresses: [IpAddr; 2],
    },
}

/// Rate thresholds: (window, notice factor, alert factor, minimum count above the peak). Factors
/// are in halves, so 4 means twice the agent's peak.
const RULES: [(RateWindow, u64, u64, u64); 3] = [
    (RateWindow::Minutes, 4, 6, 100),
    (RateWindow::Hour, 4, 6, 300),
    (RateWindow::Day, 3, 4, 1_000),
];

/// The highest-level signal that the agent's mint rate exceeds its peak, if any.
#[must_use]
pub(crate) fn mint_rate_signal(agent: &AgentActivity, now: u64) -> Option<Signal> {
    if agent.first == 0 || now.saturating_sub(agent.first) < MIN_HISTORY_S {
        return None;
    }
    let signals = RULES.iter().filter_map(|(span, notice, alert, floor)| {
        let (minted, busiest) = (agent.pace.present(*span, now), agent.pace.busiest(*span));
        if minted <= busiest.saturating_add(*floor) {
            return None;
        }
        let exceeds = |halves: u64| minted.saturating_mul(2) > busiest.saturating_mul(halves);
        let level = match (exceeds(*alert), exceeds(*notice)) {
            (true, _) => Level::Alert,
            (false, true) => Level::Notice,
            (false, false) => return None,
        };
        Some(Signal::Pace {
            span: *span,
            minted,
            busiest,
            level,
        })
    });
    signals.max_by_key(Signal::level)
}

/// Checks an agent's call rate against its peak, with the same thresholds as for mints.
pub(crate) fn call_rate_signal(calls: &AgentActivity, now: u64) -> Option<Signal> {
    match mint_rate_signal(calls, now)? {
        Signal::Pace {
            span,
            minted,
            busiest,
            level,
        } => Some(Signal::CallPace {
            span,
            calls: minted,
            busiest,
            level,
        }),
        _ => None,
    }
}

impl Signal {
    /// Whether the signal with this [name](Self::name) rests on what services report.
    #[must_use]
    pub fn is_based_on_call_reports(name: &str) -> bool {
        matches!(name, CALL_PACE | REFUSED_CALLS)
    }

    /// The signal's confidence level.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Pace { level, .. } | Self::CallPace { level, .. } => *level,
            Self::Probing { .. } | Self::RemovedKey { .. } | Self::AlternatingAddresses { .. } => {
                Level::Alert
            }
            Self::New(_) | Self::ActiveAfterDormancy { .. } | Self::RefusedCalls { .. } => {
                Level::Notice
            }
        }
    }

    /// The anomaly's magnitude, used to tell whether it has grown since it was last reported.
    #[must_use]
    pub const fn strength(&self) -> u64 {
        match self {
            Self::Pace { minted, .. } => *minted,
            Self::CallPace { calls, .. } => *calls,
            Self::Probing { refused } | Self::RefusedCalls { refused } => *refused,
            Self::New(_) | Self::RemovedKey { .. } | Self::AlternatingAddresses { .. } => 1,
            Self::ActiveAfterDormancy { silent_days } => *silent_days,
        }
    }

    /// The stable, lower-case name of this kind of signal.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Pace { .. } => "pace",
            Self::CallPace { .. } => CALL_PACE,
            Self::RefusedCalls { .. } => REFUSED_CALLS,
            Self::New(thing) => match thing.kind {
                crate::Kind::Audience => "new-audience",
                crate::Kind::Grant | crate::Kind::Prefetched => "new-grant",
                crate::Kind::Key => "new-key",
                crate::Kind::Network => "new-network",
                crate::Kind::Delegator => "new-delegator",
            },
            Self::Probing { .. } => "probing",
            Self::ActiveAfterDormancy { .. } => "woke",
            Self::RemovedKey { .. } => "former-key",
            Self::AlternatingAddresses { .. } => "two-places",
        }
    }

    /// Describes the anomaly as a phrase to follow the agent's name.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Pace {
                span,
                minted,
                busiest,
                ..
            } => format!(
                "minted {minted} tokens within {}; its peak in the last four weeks was {busiest}",
                span.as_str()
            ),
            Self::CallPace {
                span,
                calls,
                busiest,
                ..
            } => format!(
                "made {calls} calls within {}; its peak in the last four weeks was {busiest}",
                span.as_str()
            ),
            Self::RefusedCalls { refused } => {
                format!("made {refused} calls that services refused within ten minutes")
            }
            Self::New(thing) => format!(
                "used the {} `{}` for the first time",
                thing.kind.as_str(),
                thing.name
            ),
            Self::Probing { refused } => {
                format!("was refused {refused} times within ten minutes, across several services")
            }
            Self::ActiveAfterDormancy { silent_days } => {
                format!("minted a token after {silent_days} days of inactivity")
            }
            Self::RemovedKey { network } => {
                format!(
                    "has an old key that is no longer registered, but is still being used from \
                     {network}"
                )
            }
            Self::AlternatingAddresses {
                instance,
                addresses: [one, other],
            } => format!(
                "has an instance, {}, that calls alternately from {one} and {other}: its key may \
                 have been copied",
                instance.0
            ),
        }
    }
}
