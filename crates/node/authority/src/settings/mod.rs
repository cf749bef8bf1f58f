//! The replicated cluster settings, on which the safety guarantees depend. Only a command changes
//! them. Settings of a single node are in its configuration file.

pub(crate) mod inequality;
pub(crate) mod server_names;
pub(crate) mod transitions;

use std::{fmt, str::FromStr};

use chancery_credential::{AudiencePattern, Revision, TrustDomain};

/// The default of [`Settings::person_grace_s`].
pub const DEFAULT_PERSON_GRACE_S: u64 = 600;

/// The settings that are numbers and can be changed: names as in the API, and defaults. Calls
/// the macro `$with` with all of them, so that this is the only list.
#[macro_export]
macro_rules! number_settings {
    ($with:ident) => {
        $with! {
            /// The duration of a read lease (F). A node never answers from state that is older than
            /// this.
            freshness_ms = 2_000,
            /// How often a node renews its read lease.
            tick_ms = 50,
            /// How often the Raft leader sends a heartbeat.
            heartbeat_ms = 60,
            /// The minimum election timeout: how long a node waits without hearing from the leader
            /// before it starts an election.
            election_min_ms = 300,
            /// The maximum election timeout.
            election_max_ms = 500,
            /// The default verifier max age (V): how old an in-process verifier's revocation state
            /// may be before the verifier stops accepting tokens.
            v_default_ms = 5_000,
            /// The largest verifier max age (V) that a verifier may request.
            v_max_ms = 5_000,
            /// The allowed clock skew: how far a token's `iat` may be ahead of a verifier's clock.
            leeway_s = 2,
            /// The lifetime of a token if the request does not specify one.
            ttl_default_s = 300,
            /// The maximum lifetime of a token.
            ttl_cap_s = 900,
            /// How long the JWKS may be cached.
            jwks_max_age_s = 60,
            /// The key rotation interval: how long an epoch of signing keys lasts before the next
            /// one starts.
            epoch_s = 3_600,
        }
    };
}

macro_rules! define {
    ($($(#[$doc:meta])+ $name:ident = $default:literal,)+) => {
        /// The replicated settings. [`check`](Self::check) is the one place that checks them
        /// against each other.
        ///
        /// Clocks may run up to ρ = `rho_percent` fast or slow. A span `d` that one clock
        /// measured has passed for certain when another clock shows `d·κ`, where
        /// κ = (1+ρ)/(1−ρ). All arithmetic is on integers and rounds up.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            /// The trust domain of every agent's id. Fixed when the cluster is created.
            pub trust_domain: TrustDomain,
            /// The `iss` claim of every token: an https URL of at most 256 characters.
            pub issuer_url: String,
            /// The maximum clock drift (ρ), in percent. It is always 10, because the enforcement
            /// guarantees are proved for this value.
            pub rho_percent: u64,
            $($(#[$doc])+ pub $name: u64,)+
            /// What a node does when it cannot write its issuance log as fast as it mints: `refuse`
            /// the mint, or `drop` the record and log a gap.
            pub records_when_behind: WhenBehind,
            /// Whether nodes throttle an agent to its usual rate when anomaly detection raises an
            /// alert about its mint rate.
            pub throttle_on_alert: bool,
            /// Whether two-person approval is enabled: changes to operators, identity providers and
            /// settings wait until a second operator approves them.
            pub two_person_approval: bool,
            /// The sensitive audiences, as at most 64 patterns. With two-person approval enabled,
            /// granting an agent access to one of them needs a second operator's approval.
            pub sensitive: Vec<AudiencePattern>,
            /// The number of days without a mint after which an agent is suspended automatically,
            /// until an operator resumes it. 0 disables this.
            pub hold_idle_days: u64,
            /// How long after a person's last ID token was issued their runs stop, in seconds. It
            /// bounds both the time to offboard a person, and the outage of their identity provider
            /// that runs survive.
            pub person_grace_s: u64,
            /// How long a person's ID tokens are accepted after their last `chancery login`, in
            /// seconds. 0 means no limit.
            pub person_login_s: u64,
            /// Whether people and operators may approve the calls of their own runs that are not
            /// isolated, although such an agent can read their key.
            pub unisolated_self_approval: bool,
            /// The DNS names and IP addresses that every node's server certificate needs besides
            /// the issuer URL's host, such as a load balancer's.
            pub server_names: Vec<String>,
            /// Longer durations from previous settings that may still be in use. No command sets
            /// them directly.
            pub previous: PreviousDurations,
        }

        impl Settings {
            /// The defaults, for a trust domain and an issuer URL.
            #[must_use]
            pub fn new(trust_domain: TrustDomain, issuer_url: impl Into<String>) -> Self {
                Self {
                    trust_domain,
                    issuer_url: issuer_url.into(),
                    rho_percent: 10,
                    $($name: $default,)+
                    records_when_behind: WhenBehind::Refuse,
                    throttle_on_alert: false,
                    two_person_approval: false,
                    sensitive: Vec::new(),
                    hold_idle_days: 0,
                    person_grace_s: DEFAULT_PERSON_GRACE_S,
                    person_login_s: 0,
                    unisolated_self_approval: false,
                    server_names: Vec::new(),
                    previous: PreviousDurations::default(),
                }
            }

            /// The numbers that can be changed, by their names.
            pub(crate) fn numbers(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)+].into_iter()
            }
        }

        /// A change of some settings. The others stay, so that two operators who change different
        /// settings do not undo each other. The trust domain and ρ never change.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct SettingsChange {
            /// See [`Settings::issuer_url`].
            pub issuer_url: Option<String>,
            $(
                #[doc = concat!("See [`Settings::", stringify!($name), "`].")]
                pub $name: Option<u64>,
            )+
            /// See [`Settings::records_when_behind`].
            pub records_when_behind: Option<WhenBehind>,
            /// See [`Settings::throttle_on_alert`].
            pub throttle_on_alert: Option<bool>,
            /// See [`Settings::two_person_approval`].
            pub two_person_approval: Option<bool>,
            /// The complete new list for [`Settings::sensitive`].
            pub sensitive: Option<Vec<AudiencePattern>>,
            /// See [`Settings::hold_idle_days`].
            pub hold_idle_days: Option<u64>,
            /// See [`Settings::person_grace_s`].
            pub person_grace_s: Option<u64>,
            /// See [`Settings::person_login_s`].
            pub person_login_s: Option<u64>,
            /// See [`Settings::unisolated_self_approval`].
            pub unisolated_self_approval: Option<bool>,
            /// The complete new list for [`Settings::server_names`].
            pub server_names: Option<Vec<String>>,
        }

        impl SettingsChange {
            /// Whether there is nothing to change.
            #[must_use]
            pub fn is_empty(&self) -> bool {
                *self == Self::default()
            }

            /// Applies the change to `present`, and keeps the previous durations that may still be
            /// in use. The result is not validated.
            #[must_use]
            pub fn applied_to(&self, present: &Settings) -> Settings {
                let mut made = Settings {
                    previous: PreviousDurations::default(),
                    trust_domain: present.trust_domain.clone(),
                    rho_percent: present.rho_percent,
                    issuer_url: (self.issuer_url.clone())
                        .unwrap_or_else(|| present.issuer_url.clone()),
                    $($name: self.$name.unwrap_or(present.$name),)+
                    records_when_behind: (self.records_when_behind)
                        .unwrap_or(present.records_when_behind),
                    throttle_on_alert: self.throttle_on_alert.unwrap_or(present.throttle_on_alert),
                    two_person_approval: self.two_person_approval.unwrap_or(present.two_person_approval),
                    sensitive: (self.sensitive.clone())
                        .unwrap_or_else(|| present.sensitive.clone()),
                    hold_idle_days: self.hold_idle_days.unwrap_or(present.hold_idle_days),
                    person_grace_s: self.person_grace_s.unwrap_or(present.person_grace_s),
                    person_login_s: self.person_login_s.unwrap_or(present.person_login_s),
                    unisolated_self_approval: (self.unisolated_self_approval)
                        .unwrap_or(present.unisolated_self_approval),
                    server_names: (self.server_names.clone())
                        .unwrap_or_else(|| present.server_names.clone()),
                };
                made.keep_longer_durations(present);
                made
            }

            /// The numbers to change, by their names.
            pub(crate) fn numbers(&self) -> impl Iterator<Item = (&'static str, u64)> {
                let all = [$((stringify!($name), self.$name),)+];
                (all.into_iter()).filter_map(|(name, number)| Some((name, number?)))
            }
        }
    };
}

number_settings!(define);

/// The longest durations of previous settings that may still be in use: by a read lease, a verifier
/// or a cached JWKS. Each is 0, or longer than the current one. They count until the leader's
/// maintenance has waited for them to run out ([`ForgetPrevious`](crate::Command::ForgetPrevious)).
/// They are replicated, so that a later leader waits for them too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PreviousDurations {
    /// The revision of the last change that shortened a duration; 0 if no previous duration
    /// applies.
    pub since: Revision,
    /// The previous value of [`Settings::freshness_ms`].
    pub freshness_ms: u64,
    /// The previous value of [`Settings::v_max_ms`].
    pub v_max_ms: u64,
    /// The previous value of [`Settings::jwks_max_age_s`].
    pub jwks_max_age_s: u64,
}

/// What happens to a mint when its node has no room for the record, because the node cannot write
/// records as fast as it mints, or cannot write at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenBehind {
    /// The mint is refused, so every token is in the issuance log.
    #[default]
    Refuse,
    /// The token is issued without a record. The number of dropped records is logged as a gap.
    Drop,
}

impl WhenBehind {
    /// Every value.
    pub const ALL: [Self; 2] = [Self::Refuse, Self::Drop];

    /// `refuse` or `drop`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Refuse => "refuse",
            Self::Drop => "drop",
        }
    }
}

impl fmt::Display for WhenBehind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error for text that is neither `refuse` nor `drop`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected `refuse` or `drop`")]
pub struct ParseWhenBehindError;

impl FromStr for WhenBehind {
    type Err = ParseWhenBehindError;

    fn from_str(text: &str) -> Result<Self, ParseWhenBehindError> {
        let named = |what: &Self| what.as_str() == text;
        Self::ALL
            .into_iter()
            .find(named)
            .ok_or(ParseWhenBehindError)
    }
}

impl Settings {
    /// The longest read lease duration (F) that may still be in use, in milliseconds.
    #[must_use]
    pub fn longest_read_lease_ms(&self) -> u64 {
        self.freshness_ms.max(self.previous.freshness_ms)
    }

    /// The longest max age (V) that a verifier may still have, in milliseconds.
    #[must_use]
    pub fn longest_v_max_ms(&self) -> u64 {
        self.v_max_ms.max(self.previous.v_max_ms)
    }

    /// The longest max-age that a cached JWKS may still have, in seconds.
    #[must_use]
    pub fn longest_jwks_max_age_s(&self) -> u64 {
        self.jwks_max_age_s.max(self.previous.jwks_max_age_s)
    }

    /// Remembers the durations in `before` that are longer than the current ones.
    pub(crate) fn keep_longer_durations(&mut self, before: &Self) {
        let left = |present: u64, longest: u64| if longest > present { longest } else { 0 };
        let previous = PreviousDurations {
            since: before.previous.since,
            freshness_ms: left(self.freshness_ms, before.longest_read_lease_ms()),
            v_max_ms: left(self.v_max_ms, before.longest_v_max_ms()),
            jwks_max_age_s: left(self.jwks_max_age_s, before.longest_jwks_max_age_s()),
        };
        let covered =
            previous.freshness_ms == 0 && previous.v_max_ms == 0 && previous.jwks_max_age_s == 0;
        self.previous = if covered {
            PreviousDurations::default()
        } else {
            previous
        };
    }

    /// Whether the read lease, the largest verifier max age or the JWKS max-age is shorter than in
    /// `before`. That restarts the wait for the previous durations to elapse.
    pub(crate) fn shortens(&self, before: &Self) -> bool {
        self.freshness_ms < before.freshness_ms
            || self.v_max_ms < before.v_max_ms
            || self.jwks_max_age_s < before.jwks_max_age_s
    }

    /// `span·κ`, rounded up: how long to wait on this clock until `span` has
    /// certainly passed on any other.
    #[must_use]
    pub fn times_kappa(&self, span: u64) -> u64 {
        let fast = 100_u128 + u128::from(self.rho_percent.min(99));
        let slow = 100_u128 - u128::from(self.rho_percent.min(99));
        let product = (u128::from(span) * fast).div_ceil(slow);
        u64::try_from(product).unwrap_or(u64::MAX)
    }

    /// The time after which every existing read lease has expired, in milliseconds: W = F·κ, with
    /// the longest F still in use.
    #[must_use]
    pub fn w_ms(&self) -> u64 {
        self.times_kappa(self.longest_read_lease_ms())
    }

    /// How long a cached JWKS may lack an active key, in milliseconds. A node may serve the old
    /// JWKS until its read lease expires (W), and a cache with a slow clock (κ) then keeps it for
    /// its max-age.
    #[must_use]
    pub fn jwks_lag_ms(&self) -> u64 {
        let max_age_ms = self.longest_jwks_max_age_s().saturating_mul(1_000);
        self.w_ms().saturating_add(self.times_kappa(max_age_ms))
    }

    /// How long a new signing key of a planned rotation waits before it signs, in milliseconds:
    /// until every verifier with a live feed (V_max·κ) and every cache of the JWKS knows it.
    #[must_use]
    pub fn rotation_lead_ms(&self) -> u64 {
        self.times_kappa(self.longest_v_max_ms())
            .max(self.jwks_lag_ms())
    }

    /// How long after an epoch begins every healthy process signs with its new key, in
    /// milliseconds: twice the rotation lead time. By then no previous setting is in use either,
    /// even by a process that waits for a previous lead time.
    #[must_use]
    pub fn rotation_complete_ms(&self) -> u64 {
        self.rotation_lead_ms().saturating_mul(2)
    }

    /// How long after its retirement a signing key expires, in milliseconds on the leader's
    /// monotonic clock: W + κ·(TTL cap + leeway). A node may sign until its read lease expires, and
    /// those tokens' lifetimes may be measured by a slow clock. A revision must be equally old
    /// before the garbage-collection horizon advances to it.
    #[must_use]
    pub fn signing_key_expiry_ms(&self) -> u64 {
        let lives = self
            .ttl_cap_s
            .saturating_add(self.leeway_s)
            .saturating_mul(1_000);
        self.times_kappa(lives).saturating_add(self.w_ms())
    }
}
