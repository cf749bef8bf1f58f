//! What nodes enforce when a service, or an audience's agent, introspects a token.

use std::fmt;

use crate::command::details::Details;
use crate::state::encoding::Canonical;

/// A service's introspection settings, as declared by an operator. In an update, a field that is
/// `None` keeps its current value.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Introspection {
    /// The token restrictions that the service enforces itself, such as key binding and tool
    /// limits.
    pub checks: Option<Checks>,
    /// Whether nodes record and throttle the calls whose tokens the service introspects.
    pub calls: Option<IntrospectedCalls>,
}

/// The token restrictions that a service enforces itself. If a token has a restriction that the
/// service does not enforce, the token is refused.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    /// A token's binding to a certificate or a `DPoP` key.
    pub binding: bool,
    /// A token's tool limits.
    pub tool_limits: bool,
}

/// What nodes do with the calls that a service introspects, from the strictest to the most lenient.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum IntrospectedCalls {
    /// Nodes record the calls and throttle them.
    #[default]
    Throttle,
    /// Nodes record the calls, but do not throttle them.
    Record,
    /// Nodes neither record nor throttle the calls, because the service does both.
    SelfReported,
}

impl Introspection {
    /// The settings that gains are measured against where nothing is declared. They are part of the
    /// state machine, so at cluster version 26 they are those of the release that shares it.
    pub(crate) const fn assumed(version: u32, is_service: bool) -> Self {
        if version >= 27 {
            return Self {
                checks: None,
                calls: None,
            };
        }
        Self {
            checks: Some(Checks {
                binding: is_service,
                tool_limits: is_service,
            }),
            calls: Some(IntrospectedCalls::Record),
        }
    }

    /// Whether nothing is declared.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.checks.is_none() && self.calls.is_none()
    }

    pub(crate) fn applied_to(self, previous: Self) -> Self {
        Self {
            checks: self.checks.or(previous.checks),
            calls: self.calls.or(previous.calls),
        }
    }

    /// Returns the name and new value of each setting that this update makes less strict than in
    /// `previous`. Declaring an additional check counts as less strict, because nodes then report
    /// more tokens as active and leave that check to the service.
    ///
    /// `assumed` supplies the settings that `previous` lacks.
    pub(crate) fn loosened(self, previous: Self, assumed: Self) -> Vec<(&'static str, String)> {
        let Self { checks, calls } = self;
        let previous = previous.applied_to(assumed);
        let before = previous.checks.unwrap_or_default();
        let checks = checks
            .filter(|it| it.binding && !before.binding || it.tool_limits && !before.tool_limits);
        let calls = calls.filter(|it| *it > previous.calls.unwrap_or_default());
        let checks = checks.map(|it| ("checks", it.to_string()));
        let calls = calls.map(|it| ("calls", it.to_string()));
        checks.into_iter().chain(calls).collect()
    }

    pub(crate) fn describe(self, details: &mut Details) {
        let Self { checks, calls } = self;
        if let Some(checks) = checks {
            details.field("checks", checks);
        }
        if let Some(calls) = calls {
            details.field("calls", calls);
        }
    }

    /// Adds these settings to the state's digest. Writes nothing if none is set, so that stored
    /// rows keep their digest.
    pub(crate) fn encode(self, out: &mut Canonical) {
        let Self { checks, calls } = self;
        if !self.is_empty() {
            // A marker byte that none of a row's other optional parts starts with, so that the
            // encoding is unambiguous.
            out.u8(0xff);
            out.list(checks.as_slice(), |out, it| out.display(it));
            out.list(calls.as_slice(), |out, it| out.display(it));
        }
    }
}

/// This text is part of the audit log and of the state's digest, so it must not change.
impl fmt::Display for Checks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.binding, self.tool_limits) {
            (false, false) => "none",
            (true, false) => "binding",
            (false, true) => "tools",
            (true, true) => "binding,tools",
        })
    }
}

/// This text is part of the audit log and of the state's digest, so it must not change.
impl fmt::Display for IntrospectedCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Throttle => "throttle",
            Self::Record => "record",
            Self::SelfReported => "self-reported",
        })
    }
}
