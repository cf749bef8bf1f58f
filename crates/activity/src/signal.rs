//! The anomalies that are detected. Each signal is one simple rule, so that an on-call operator can
//! see why it fired.

use std::net::IpAddr;

use arcstr::ArcStr;
use chancery_credential::InstanceNumber;

use crate::{AgentActivity, DAY_S, RateWindow, UsedResource};

/// An agent that minted nothing for so long has been forgotten.
pub(crate) const DORMANT_S: u64 = 30 * DAY_S;
/// Something new says little of an agent that had something new a moment ago.
pub(crate) const QUIET_S: u64 = 14 * DAY_S;
/// An agent has to be known for so long before its pace says something.
const KNOWN_S: u64 = 7 * DAY_S;
/// An agent that calls from more networks calls from everywhere.
pub(crate) const FEW_NETWORKS: usize = 4;
/// So many refused requests, for so many services, are a search for what is allowed.
pub(crate) const MANY_REFUSED: u64 = 20;
pub(crate) const MANY_AUDIENCES: usize = 3;
/// The refusal of a key that is registered no more.
pub(crate) const UNKNOWN_KEY: &str = "UNKNOWN_KEY";
/// The refusals of what nobody granted.
pub(crate) const NOT_ALLOWED: [&str; 2] = ["NOT_GRANTED", "TOOL_CALLS_NOT_GRANTED"];

const CALL_PACE: &str = "call-pace";
const REFUSED_CALLS: &str = "refused-calls";

/// How sure a signal is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Worth a look. Of 10,000 honest agents a few a day are noticed.
    Notice,
    /// Hardly ever wrong.
    Alert,
}

/// What an agent never did before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Signal {
    /// It minted more than in its busiest moment of four weeks.
    Pace {
        /// In which time.
        span: RateWindow,
        /// How many tokens.
        minted: u64,
        /// The most before.
        busiest: u64,
        /// How much more that is.
        level: Level,
    },
    /// It made more calls than in its busiest period of four weeks.
    CallPace {
        /// The length of the period.
        span: RateWindow,
        /// The accepted calls.
        calls: u64,
        /// The previous peak.
        busiest: u64,
        /// How far the peak was exceeded.
        level: Level,
    },
    /// Services refused many of its calls.
    RefusedCalls {
        /// How many within ten minutes.
        refused: u64,
    },
    /// It uses something for the first time, after two weeks without anything new.
    New(UsedResource),
    /// It asked for what it may not have, for one service after the other.
    Probing {
        /// How often within ten minutes.
        refused: u64,
    },
    /// It got a token after a month without any.
    Woke {
        /// For how long there was none.
        silent_days: u64,
    },
    /// Somebody called with a key that was its own, and is registered no more.
    FormerKey {
        /// From where.
        network: ArcStr,
    },
    /// An instance got tokens at two addresses in turn: there is a second holder of its key.
    TwoPlaces {
        /// The instance.
        instance: InstanceNumber,
        /// The addresses, in their order.
        addresses: [IpAddr; 2],
    },
}

/// For each span: how many times the busiest one is worth a notice and an alert, in halves; and how many tokens more
/// there have to be.
const RULES: [(RateWindow, u64, u64, u64); 3] = [
    (RateWindow::Minutes, 4, 6, 100),
    (RateWindow::Hour, 4, 6, 300),
    (RateWindow::Day, 3, 4, 1_000),
];

/// Whether an agent mints more than it ever did; the surest signal, if there are several.
#[must_use]
pub(crate) fn of_pace(agent: &AgentActivity, now: u64) -> Option<Signal> {
    if agent.first == 0 || now.saturating_sub(agent.first) < KNOWN_S {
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

/// Applies the rules for mints to an agent's calls.
pub(crate) fn of_call_pace(calls: &AgentActivity, now: u64) -> Option<Signal> {
    match of_pace(calls, now)? {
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
    pub fn rests_on_reports(name: &str) -> bool {
        matches!(name, CALL_PACE | REFUSED_CALLS)
    }

    /// How sure it is.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Pace { level, .. } | Self::CallPace { level, .. } => *level,
            Self::Probing { .. } | Self::FormerKey { .. } | Self::TwoPlaces { .. } => Level::Alert,
            Self::New(_) | Self::Woke { .. } | Self::RefusedCalls { .. } => Level::Notice,
        }
    }

    /// How much of it there is, to tell whether there is more than before.
    #[must_use]
    pub const fn strength(&self) -> u64 {
        match self {
            Self::Pace { minted, .. } => *minted,
            Self::CallPace { calls, .. } => *calls,
            Self::Probing { refused } | Self::RefusedCalls { refused } => *refused,
            Self::New(_) | Self::FormerKey { .. } | Self::TwoPlaces { .. } => 1,
            Self::Woke { silent_days } => *silent_days,
        }
    }

    /// What kind of signal it is, in lower case, stable.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Pace { .. } => "pace",
            Self::CallPace { .. } => CALL_PACE,
            Self::RefusedCalls { .. } => REFUSED_CALLS,
            Self::New(thing) => match thing.kind {
                crate::Kind::Audience => "new-audience",
                crate::Kind::Grant => "new-grant",
                crate::Kind::Key => "new-key",
                crate::Kind::Network => "new-network",
                crate::Kind::Delegator => "new-delegator",
            },
            Self::Probing { .. } => "probing",
            Self::Woke { .. } => "woke",
            Self::FormerKey { .. } => "former-key",
            Self::TwoPlaces { .. } => "two-places",
        }
    }

    /// What the agent did, in words that follow its name.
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
            Self::Woke { silent_days } => {
                format!("minted a token after {silent_days} days of inactivity")
            }
            Self::FormerKey { network } => {
                format!(
                    "has an old key that is no longer registered, but is still being used from \
                     {network}"
                )
            }
            Self::TwoPlaces {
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
