//! Validates the cluster settings against each other.

use std::fmt;

use crate::bounds::MAX_SCHEDULED_EPOCHS;
use crate::settings::server_names::{MAX_SERVER_NAMES, is_server_name};
use crate::settings::{PreviousDurations, Settings};

/// Longest issuer URL, in bytes.
const MAX_ISSUER_URL_BYTES: usize = 256;
/// Lower bound of the election timeout, in milliseconds.
const MIN_ELECTION_MS: u64 = 150;
/// Upper bound of every duration in the settings, in milliseconds: a year.
const MAX_DURATION_MS: u64 = 366 * 24 * 3_600 * 1_000;

/// The result of checking one constraint on the cluster settings, with the calculation as text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Inequality {
    /// The name of the setting that the constraint applies to.
    pub setting: &'static str,
    /// The setting's value, the bound, and how the bound is computed.
    pub arithmetic: String,
    /// Whether the settings satisfy the rule.
    pub holds: bool,
}

impl fmt::Display for Inequality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.setting, self.arithmetic)
    }
}

/// Collects the results of checking the constraints on the settings.
#[derive(Default)]
struct Rules(Vec<Inequality>);

impl Rules {
    fn at_least(&mut self, setting: &'static str, value: u64, bound: u64, how: impl fmt::Display) {
        let arithmetic = format!("is {value}, and must be at least {how} = {bound}");
        self.push(setting, value >= bound, arithmetic);
    }

    fn at_most(&mut self, setting: &'static str, value: u64, bound: u64, how: impl fmt::Display) {
        let arithmetic = format!("is {value}, and must be at most {how} = {bound}");
        self.push(setting, value <= bound, arithmetic);
    }

    fn push(&mut self, setting: &'static str, holds: bool, arithmetic: String) {
        self.0.push(Inequality {
            setting,
            arithmetic,
            holds,
        });
    }

    /// Keeps only the rules that are broken: for bounds that merely prevent overflow, which are of
    /// no interest while they hold.
    fn only_broken(mut self) -> Self {
        self.0.retain(|rule| !rule.holds);
        self
    }
}

impl Settings {
    /// Checks every setting against the rules of the design.
    ///
    /// # Errors
    /// Each rule that is broken, with its arithmetic.
    pub fn check(&self) -> Result<(), Vec<Inequality>> {
        let mut broken = self.rules();
        broken.retain(|rule| !rule.holds);
        if broken.is_empty() {
            Ok(())
        } else {
            Err(broken)
        }
    }

    /// All rules, satisfied or not, with their arithmetic. They show an operator which other
    /// setting prevents a change.
    #[must_use]
    pub fn rules(&self) -> Vec<Inequality> {
        let mut rules = Rules::default();
        self.check_durations(&mut rules);
        self.check_issuer_url(&mut rules);
        self.check_server_names(&mut rules);
        rules.at_least("person_grace_s", self.person_grace_s, 10, "ten seconds");
        rules.at_most("person_grace_s", self.person_grace_s, 86_400, "a day");
        if self.person_login_s != 0 {
            rules.at_least("person_login_s", self.person_login_s, 10, "ten seconds");
        }
        let mut rules = rules.only_broken();
        self.check_freshness(&mut rules);
        self.check_verifiers(&mut rules);
        self.check_lifetimes(&mut rules);
        self.check_epochs(&mut rules);
        rules.0
    }

    fn check_issuer_url(&self, rules: &mut Rules) {
        let url = self.issuer_url.as_str();
        let arithmetic = format!(
            "has {} bytes, and must have at most {MAX_ISSUER_URL_BYTES}",
            url.len()
        );
        rules.push("issuer_url", url.len() <= MAX_ISSUER_URL_BYTES, arithmetic);
        let host = url.strip_prefix("https://").unwrap_or_default();
        let plain =
            |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'?' | b'#' | b'"' | b'\\');
        let is_one = !host.is_empty() && !host.starts_with('/') && host.bytes().all(plain);
        let arithmetic = "must be an https URL without a query or fragment (RFC 8414 §2)";
        rules.push("issuer_url", is_one, arithmetic.to_owned());
    }

    fn check_server_names(&self, rules: &mut Rules) {
        let count = self.server_names.len();
        let arithmetic = format!("has {count} names, and must have at most {MAX_SERVER_NAMES}");
        rules.push("server_names", count <= MAX_SERVER_NAMES, arithmetic);
        let are_names = self.server_names.iter().all(|name| is_server_name(name));
        let arithmetic = "must be DNS names or IP addresses, without ports or wildcards";
        rules.push("server_names", are_names, arithmetic.to_owned());
    }

    /// No duration is longer than a year, and none in milliseconds is zero, so that sums, products
    /// and divisions of them are safe.
    fn check_durations(&self, rules: &mut Rules) {
        for (setting, number) in self.numbers() {
            if setting.ends_with("_ms") {
                rules.at_least(setting, number, 1, "one");
                rules.at_most(setting, number, MAX_DURATION_MS, "a year");
            } else {
                rules.at_most(setting, number, MAX_DURATION_MS / 1_000, "a year");
            }
        }
    }

    fn check_freshness(&self, rules: &mut Rules) {
        let arithmetic = format!(
            "is {}, and must be 10: enforcement is proved only for clock drift of up to 10 %",
            self.rho_percent
        );
        rules.push("rho_percent", self.rho_percent == 10, arithmetic);
        let elections = self.election_max_ms.saturating_mul(3);
        let ticks = self.tick_ms.saturating_mul(2);
        rules.at_least(
            "freshness_ms",
            self.freshness_ms,
            elections.saturating_add(ticks).saturating_add(300),
            format_args!("3*election_max_ms + 2*tick_ms + 300 = {elections} + {ticks} + 300"),
        );
        rules.at_least(
            "election_max_ms",
            self.election_max_ms,
            self.election_min_ms.saturating_add(1),
            format_args!("election_min_ms + 1 = {} + 1", self.election_min_ms),
        );
        // With shorter times a busy disk would prevent every election, and without a leader the
        // settings could not be changed back.
        rules.at_least(
            "heartbeat_ms",
            self.heartbeat_ms,
            20,
            "the allowance for network latency",
        );
        rules.at_least(
            "election_min_ms",
            self.election_min_ms,
            MIN_ELECTION_MS,
            "the allowance for disk latency",
        );
        rules.at_least(
            "election_min_ms",
            self.election_min_ms,
            self.heartbeat_ms.saturating_mul(3),
            format_args!("3*heartbeat_ms = 3*{}", self.heartbeat_ms),
        );
    }

    fn check_verifiers(&self, rules: &mut Rules) {
        // A verifier's view is as recent as its last ping less κ times the node's age, which is up
        // to F. With a shorter max age (V) it would reject what a healthy node serves.
        rules.at_least(
            "v_default_ms",
            self.v_default_ms,
            self.w_ms(),
            format_args!(
                "W = freshness_ms*kappa = {}*11/9{}",
                self.longest_read_lease_ms(),
                previous_settings_note(self.previous.freshness_ms != 0),
            ),
        );
        rules.at_most("v_default_ms", self.v_default_ms, self.v_max_ms, "v_max_ms");
    }

    fn check_lifetimes(&self, rules: &mut Rules) {
        rules.at_least("ttl_default_s", self.ttl_default_s, 1, "one");
        rules.at_most(
            "ttl_default_s",
            self.ttl_default_s,
            self.ttl_cap_s,
            "ttl_cap_s",
        );
        rules.at_most(
            "ttl_cap_s",
            self.ttl_cap_s,
            3_599,
            "an hour minus one second",
        );
        rules.at_most("leeway_s", self.leeway_s, 60, "a minute");
    }

    fn check_epochs(&self, rules: &mut Rules) {
        let epoch = self.epoch_s.saturating_mul(1_000);
        // An epoch must last two rotation lead times: one until the new keys sign, and another
        // until the leader retires the old keys of processes that did not rotate.
        let followed = self.rotation_complete_ms();
        let arithmetic = format!(
            "is {}, and must be at least 2*max(v_max_ms*kappa, W + jwks_max_age_s*kappa) = \
             2*max({}, {} + {}) = {followed} ms{}",
            self.epoch_s,
            self.times_kappa(self.longest_v_max_ms()),
            self.w_ms(),
            self.times_kappa(self.longest_jwks_max_age_s().saturating_mul(1_000)),
            previous_settings_note(self.previous != PreviousDurations::default()),
        );
        rules.push("epoch_s", epoch >= followed, arithmetic);
        let unexpired = followed.saturating_add(self.signing_key_expiry_ms());
        let live = unexpired.div_ceil(epoch.max(1)).saturating_add(1);
        let arithmetic = format!(
            "is {}, so (2*lead + W + kappa*(ttl_cap_s + leeway_s))/epoch_s + 1 = \
             {unexpired}/{epoch} + 1 = {live} epochs can have unexpired signing keys at once, and \
             the limit is {MAX_SCHEDULED_EPOCHS}",
            self.epoch_s,
        );
        rules.push("epoch_s", live <= MAX_SCHEDULED_EPOCHS as u64, arithmetic);
    }
}

/// If `counts`, a message suffix saying that previous, longer settings still apply; otherwise
/// empty.
const fn previous_settings_note(counts: bool) -> &'static str {
    if counts {
        " (the previous, longer settings still apply for a while: set this later)"
    } else {
        ""
    }
}
