//! The options that change a cluster setting.

use chancery_admin::{Failure, time::DurationArg};
use chancery_client::v1;
use clap::{Args, ValueEnum};

use crate::command::init::check_issuer;

/// The settings to change.
#[derive(Debug, Args)]
#[command(next_help_heading = "Settings")]
pub(super) struct ChangeArgs {
    /// The `iss` claim of every token: an HTTPS URL of at most 256 bytes, with no query, fragment
    /// or trailing slash. After a change, tokens with the previous `iss` are rejected
    #[arg(long, value_name = "URL")]
    issuer_url: Option<String>,
    /// DNS name or IP address that every node's server certificate must include, such as a load
    /// balancer's. The issuer URL's host is always included. Repeat for up to 32 names. The list
    /// replaces the previous one, and `none` clears it. Run `chancery node renew --all` to add the
    /// names to the certificates. Initially empty
    #[arg(long = "server-name", value_name = "NAME")]
    server_names: Vec<String>,
    /// Lifetime of a token when the request specifies none, in whole seconds from 1s up to
    /// --ttl-cap. Initially 5m
    #[arg(long = "ttl", value_name = "DURATION")]
    ttl_default: Option<DurationArg>,
    /// Maximum lifetime of a token, in whole seconds from --ttl up to 3599s. Tokens with a longer
    /// lifetime are rejected, including tokens that were minted before the change. Initially 15m
    #[arg(long = "ttl-cap", value_name = "DURATION")]
    ttl_cap: Option<DurationArg>,
    /// Allowed clock skew: how far a token's `iat` may be ahead of a verifier's clock, in whole
    /// seconds up to 60s. Initially 2s
    #[arg(long = "leeway", value_name = "DURATION")]
    leeway: Option<DurationArg>,
    /// How long verifiers may cache the JWKS, in whole seconds. Copies that are already cached keep
    /// the previous limit. A longer time requires a longer --epoch. Initially 60s
    #[arg(long = "jwks-max-age", value_name = "DURATION")]
    jwks_max_age: Option<DurationArg>,
    /// How often signing keys are rotated, in whole seconds. The minimum is twice the time that a
    /// new key needs to reach every verifier and JWKS cache; with the initial settings, that
    /// minimum is 152s. A short epoch may also require a shorter --ttl-cap. Initially 1h
    #[arg(long = "epoch", value_name = "DURATION")]
    epoch: Option<DurationArg>,
    /// Duration of a node's read lease (F): the maximum age of the state that a node serves
    /// requests from. It must be at least 3 times --election-max, plus 2 times --tick, plus 300ms.
    /// To shorten it together with the election timeouts, change those first and restart every
    /// node. Initially 2s
    #[arg(long = "freshness", value_name = "DURATION")]
    freshness: Option<DurationArg>,
    /// How often a node renews its read lease; at least 1ms. A longer interval may require a longer
    /// --freshness. Initially 50ms
    #[arg(long = "tick", value_name = "DURATION")]
    tick: Option<DurationArg>,
    /// How often the Raft leader sends a heartbeat, from 20ms up to a third of --election-min.
    /// Takes effect when a node restarts. Initially 60ms
    #[arg(long = "heartbeat", value_name = "DURATION")]
    heartbeat: Option<DurationArg>,
    /// Minimum time without a heartbeat before a node starts an election. It must be at least
    /// 150ms, and at least 3 times --heartbeat. Takes effect when a node restarts. Initially 300ms
    #[arg(long = "election-min", value_name = "DURATION")]
    election_min: Option<DurationArg>,
    /// Maximum time without a heartbeat before a node starts an election. It must be greater than
    /// --election-min. Takes effect when a node restarts. Initially 500ms
    #[arg(long = "election-max", value_name = "DURATION")]
    election_max: Option<DurationArg>,
    /// How long an in-process verifier may keep accepting tokens after its revocation data was last
    /// known to be current, unless the verifier requests another limit. It must be between 1.223
    /// times --freshness and --verifier-max-age. Initially 5s
    #[arg(long = "verifier-default-age", value_name = "DURATION")]
    v_default: Option<DurationArg>,
    /// The highest limit that an in-process verifier may request for the age of its revocation data
    /// (V). It must be at least --verifier-default-age. Initially 5s
    #[arg(long = "verifier-max-age", value_name = "DURATION")]
    v_max: Option<DurationArg>,
    /// What a node does when its issuance log cannot keep up with minting. Initially `refuse`
    #[arg(long, value_enum)]
    records_when_behind: Option<WhenBehind>,
    /// Automatically throttle an agent for an hour when its mint rate raises an alert (see
    /// `chancery findings`). At most five agents an hour are throttled. Initially false
    #[arg(long, value_name = "true|false")]
    slow_on_alert: Option<bool>,
    /// Require two-person approval (`chancery approve`) for adding nodes and for changes to
    /// operators, identity providers and settings. Enabling it requires three admins with no expiry
    /// date. Initially false
    #[arg(long, value_name = "true|false")]
    second_person: Option<bool>,
    /// With --second-person, also require approval for grants to this audience or audience pattern,
    /// such as `https://payments.example/*`. Repeat for up to 64 audiences. The new list replaces
    /// the previous list, and `none` clears it. Initially empty
    #[arg(long, value_name = "AUDIENCE")]
    sensitive: Vec<String>,
    /// Automatically suspend an agent that has had no token and no accepted call for this many
    /// days, until an operator resumes it. At most 3650; 0 disables this. Initially 0
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(..=3_650))]
    hold_idle_days: Option<u64>,
    /// How many seconds after a person's last ID token their runs stop, from 10 to 86400. It bounds both
    /// the time to offboard a person, and the outage of the identity provider that runs survive.
    /// Initially 600
    #[arg(long, value_name = "SECONDS")]
    person_grace_s: Option<u64>,
    /// Maximum age of a person's `chancery login`, in seconds, after which their runs need a new
    /// login. Use it for a provider that renews ID tokens without checking the account. At least
    /// 10; 0 disables this. Initially 0
    #[arg(long, value_name = "SECONDS")]
    person_login_s: Option<u64>,
    /// Whether people and operators may approve the calls of their own runs that are not isolated,
    /// although such an agent can read their key. Initially false
    #[arg(long, value_name = "true|false")]
    unisolated_self_approval: Option<bool>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum WhenBehind {
    /// Refuse to mint, so that every token has a record
    Refuse,
    /// Keep minting, and log the number of dropped records
    Drop,
}

impl ChangeArgs {
    pub(super) fn change(&self) -> Result<v1::SettingsChange, Failure> {
        if let Some(url) = &self.issuer_url {
            check_issuer(url)?;
        }
        let behind = self.records_when_behind.map(|what| match what {
            WhenBehind::Refuse => v1::RecordsWhenBehind::Refuse,
            WhenBehind::Drop => v1::RecordsWhenBehind::Drop,
        });
        Ok(v1::SettingsChange {
            issuer_url: self.issuer_url.clone(),
            records_when_behind: behind.map(Into::into),
            slow_on_alert: self.slow_on_alert,
            second_person: self.second_person,
            hold_idle_days: self.hold_idle_days,
            person_grace_s: self.person_grace_s,
            person_login_s: self.person_login_s,
            unisolated_self_approval: self.unisolated_self_approval,
            sensitive: list(&self.sensitive).map(|patterns| v1::AudiencePatterns { patterns }),
            server_names: list(&self.server_names).map(|names| v1::ServerNames { names }),
            ttl_default_s: seconds("--ttl", self.ttl_default)?,
            ttl_cap_s: seconds("--ttl-cap", self.ttl_cap)?,
            leeway_s: seconds("--leeway", self.leeway)?,
            jwks_max_age_s: seconds("--jwks-max-age", self.jwks_max_age)?,
            epoch_s: seconds("--epoch", self.epoch)?,
            freshness_ms: milliseconds("--freshness", self.freshness)?,
            tick_ms: milliseconds("--tick", self.tick)?,
            heartbeat_ms: milliseconds("--heartbeat", self.heartbeat)?,
            election_min_ms: milliseconds("--election-min", self.election_min)?,
            election_max_ms: milliseconds("--election-max", self.election_max)?,
            v_default_ms: milliseconds("--verifier-default-age", self.v_default)?,
            v_max_ms: milliseconds("--verifier-max-age", self.v_max)?,
        })
    }
}

/// Converts the values of a list option: `None` if the option was not given, and an empty list for
/// the value `none`.
fn list(given: &[String]) -> Option<Vec<String>> {
    match given {
        [] => None,
        [none] if none == "none" => Some(Vec::new()),
        all => Some(all.to_vec()),
    }
}

fn seconds(what: &str, duration: Option<DurationArg>) -> Result<Option<u64>, Failure> {
    duration
        .map(|duration| duration.whole_seconds(what))
        .transpose()
}

fn milliseconds(what: &str, duration: Option<DurationArg>) -> Result<Option<u64>, Failure> {
    duration
        .map(|duration| duration.milliseconds(what))
        .transpose()
}
