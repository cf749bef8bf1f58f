//! `chancery settings`: shows and changes the cluster-wide settings.

mod change;

use std::time::Duration;

use chancery_admin::{Failure, time::DurationArg, write::CommittedView};
use chancery_admission::required_names;
use chancery_client::{Client, reasons, v1};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::Value;

use self::change::ChangeArgs;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::{QueryArgs, ReadArgs},
    write_args::WriteArgs,
};

/// The replicated settings.
#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Show the cluster settings, and the durations derived from them
    #[command(visible_alias = "get")]
    Show(QueryArgs),
    /// Show the constraints on the settings, or preview a change without making it
    ///
    /// Each constraint is shown with its calculation. Options are evaluated as if those settings
    /// had been changed. If the change would violate a constraint, the exit code is 3, as it is for
    /// `settings set`.
    ///
    /// The calculations use these terms. rho (10 %) is the maximum clock drift: how much faster or
    /// slower than real time a clock may run. kappa = (1 + rho) / (1 - rho) = 1.223 is the largest
    /// ratio between two clocks' measurements of the same duration. F is --freshness, the duration
    /// of a read lease. W = F * kappa is the time after which every earlier read lease has
    /// certainly expired. V is --verifier-max-age. The lead is how long a new signing key waits
    /// before it is used, so that every cache has the key by then.
    Explain(ExplainArgs),
    /// Change one or more cluster settings
    ///
    /// Settings that you do not specify keep their values. A change that violates a constraint is
    /// refused. To preview a change, run `chancery settings explain` with the same options.
    ///
    /// Some changes take two steps. For example, to rotate signing keys every 10 seconds, first
    /// shorten --ttl, --ttl-cap, --jwks-max-age and both verifier ages. Wait until the previous
    /// values are no longer in use, which takes twice the time that `settings show` gives for "a
    /// new issuer signs after". Then set --epoch.
    Set(SetArgs),
}

/// Arguments of `settings explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `settings set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The settings, with durations in the format of the command line.
#[derive(Serialize)]
struct SettingsView {
    trust_domain: String,
    issuer_url: String,
    server_names: Vec<String>,
    ttl_default: String,
    ttl_cap: String,
    leeway: String,
    jwks_max_age: String,
    epoch: String,
    freshness: String,
    tick: String,
    heartbeat: String,
    election_min: String,
    election_max: String,
    v_default: String,
    v_max: String,
    records_when_behind: &'static str,
    slow_on_alert: bool,
    second_person: bool,
    sensitive: Vec<String>,
    hold_idle_days: u64,
    person_grace_s: Option<u64>,
    person_login_s: Option<u64>,
    unisolated_self_approval: Option<bool>,
    w: String,
    rotation_lead: String,
    issuer_expiry: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    committed: Option<CommittedView>,
}

/// The output columns. A changeable setting's heading is the name of its option.
const COLUMNS: [Column; 28] = [
    ("trust domain", "/trust_domain"),
    ("issuer-url", "/issuer_url"),
    ("server-name", "/server_names"),
    ("ttl", "/ttl_default"),
    ("ttl-cap", "/ttl_cap"),
    ("leeway", "/leeway"),
    ("jwks-max-age", "/jwks_max_age"),
    ("epoch", "/epoch"),
    ("freshness", "/freshness"),
    ("tick", "/tick"),
    ("heartbeat", "/heartbeat"),
    ("election-min", "/election_min"),
    ("election-max", "/election_max"),
    ("verifier-default-age", "/v_default"),
    ("verifier-max-age", "/v_max"),
    ("records-when-behind", "/records_when_behind"),
    ("slow-on-alert", "/slow_on_alert"),
    ("second-person", "/second_person"),
    ("sensitive", "/sensitive"),
    ("hold-idle-days", "/hold_idle_days"),
    ("person-grace-s", "/person_grace_s"),
    ("person-login-s", "/person_login_s"),
    ("unisolated-self-approval", "/unisolated_self_approval"),
    ("freshness expiry", "/w"),
    ("a new signing key is used after", "/rotation_lead"),
    ("a retired signing key expires after", "/issuer_expiry"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

#[derive(Serialize)]
struct RuleView {
    setting: String,
    /// The option that changes the setting; `None` for a fixed one.
    option: Option<&'static str>,
    holds: bool,
    arithmetic: String,
}

const RULE_COLUMNS: [Column; 4] = [
    ("setting", "/setting"),
    ("option", "/option"),
    ("holds", "/holds"),
    ("arithmetic", "/arithmetic"),
];

impl SettingsView {
    fn of(
        settings: Option<v1::Settings>,
        spans: Option<v1::Spans>,
        committed: Option<CommittedView>,
    ) -> Result<Self, Failure> {
        let settings = settings.ok_or_else(|| Failure::unexpected("settings"))?;
        let spans = spans.ok_or_else(|| Failure::unexpected("spans"))?;
        let when_behind = match settings.records_when_behind() {
            v1::RecordsWhenBehind::Refuse => "refuse",
            v1::RecordsWhenBehind::Drop => "drop",
            v1::RecordsWhenBehind::Unspecified => "?",
        };
        Ok(Self {
            trust_domain: settings.trust_domain,
            issuer_url: settings.issuer_url,
            server_names: settings.server_names,
            ttl_default: format_seconds(settings.ttl_default_s),
            ttl_cap: format_seconds(settings.ttl_cap_s),
            leeway: format_seconds(settings.leeway_s),
            jwks_max_age: format_seconds(settings.jwks_max_age_s),
            epoch: format_seconds(settings.epoch_s),
            freshness: format_milliseconds(settings.freshness_ms),
            tick: format_milliseconds(settings.tick_ms),
            heartbeat: format_milliseconds(settings.heartbeat_ms),
            election_min: format_milliseconds(settings.election_min_ms),
            election_max: format_milliseconds(settings.election_max_ms),
            v_default: format_milliseconds(settings.v_default_ms),
            v_max: format_milliseconds(settings.v_max_ms),
            records_when_behind: when_behind,
            slow_on_alert: settings.slow_on_alert,
            second_person: settings.second_person,
            sensitive: settings.sensitive,
            hold_idle_days: settings.hold_idle_days,
            person_grace_s: settings.person_grace_s,
            person_login_s: settings.person_login_s,
            unisolated_self_approval: settings.unisolated_self_approval,
            w: format_milliseconds(spans.w_ms),
            rotation_lead: format_milliseconds(spans.rotation_lead_ms),
            issuer_expiry: format_milliseconds(spans.issuer_expiry_ms),
            committed,
        })
    }
}

fn format_seconds(seconds: u64) -> String {
    DurationArg(Duration::from_secs(seconds)).to_string()
}

fn format_milliseconds(milliseconds: u64) -> String {
    DurationArg(Duration::from_millis(milliseconds)).to_string()
}

impl SettingsCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Show(args) => show(args, output).await,
            Self::Explain(args) => explain(args, output).await,
            Self::Set(args) => set(args, output).await,
        }
    }
}

async fn show(args: &QueryArgs, output: Output) -> Result<(), Failure> {
    let view = current(&args.cluster.client()?, args.read.min_revision()).await?;
    output.record(&view, &COLUMNS)
}

async fn current(client: &Client, min_revision: String) -> Result<SettingsView, Failure> {
    let request = v1::GetSettingsRequest {
        min_revision,
        ..Default::default()
    };
    let found = client.send(request).await?;
    SettingsView::of(found.settings, found.spans, None)
}

async fn explain(args: &ExplainArgs, output: Output) -> Result<(), Failure> {
    let request = v1::ExplainSettingsRequest {
        min_revision: args.read.min_revision(),
        change: Some(args.change.change()?),
        ..Default::default()
    };
    let changes = request.change != Some(v1::SettingsChange::default());
    let explained = args.cluster.client()?.send(request).await?;
    let rules: Vec<_> = explained.rules.into_iter().map(RuleView::from).collect();
    output.list(&rules, &RULE_COLUMNS)?;
    let broken: Vec<_> = rules
        .iter()
        .filter(|rule| !rule.holds)
        .map(|rule| format!("{} {}", rule.setting, rule.arithmetic))
        .collect();
    if broken.is_empty() || !changes {
        return Ok(());
    }
    let message = format!("the change would be refused: {}", broken.join("; "));
    let options = options_in(&message);
    Err(Failure::refused(message).next(format_args!(
        "adjust the related settings too, so that every constraint is met: {options}"
    )))
}

impl From<v1::Rule> for RuleView {
    fn from(rule: v1::Rule) -> Self {
        Self {
            option: option_of(&rule.setting),
            setting: rule.setting,
            holds: rule.holds,
            arithmetic: rule.arithmetic,
        }
    }
}

/// Each setting's name in the server's messages, and the command-line option that changes it.
const OPTIONS: [(&str, &str); 22] = [
    ("issuer_url", "--issuer-url"),
    ("server_names", "--server-name"),
    ("ttl_default_s", "--ttl"),
    ("ttl_cap_s", "--ttl-cap"),
    ("leeway_s", "--leeway"),
    ("jwks_max_age_s", "--jwks-max-age"),
    ("epoch_s", "--epoch"),
    ("freshness_ms", "--freshness"),
    ("tick_ms", "--tick"),
    ("heartbeat_ms", "--heartbeat"),
    ("election_min_ms", "--election-min"),
    ("election_max_ms", "--election-max"),
    ("v_default_ms", "--verifier-default-age"),
    ("v_max_ms", "--verifier-max-age"),
    ("records_when_behind", "--records-when-behind"),
    ("slow_on_alert", "--slow-on-alert"),
    ("second_person", "--second-person"),
    ("sensitive", "--sensitive"),
    ("hold_idle_days", "--hold-idle-days"),
    ("person_grace_s", "--person-grace-s"),
    ("person_login_s", "--person-login-s"),
    ("unisolated_self_approval", "--unisolated-self-approval"),
];

fn option_of(setting: &str) -> Option<&'static str> {
    let (_, option) = OPTIONS.iter().find(|(name, _)| *name == setting)?;
    Some(option)
}

/// Says which command-line option corresponds to each setting named in `text`.
fn options_in(text: &str) -> String {
    let is_of_a_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let words: Vec<_> = text.split(|letter: char| !is_of_a_name(letter)).collect();
    let named = OPTIONS.iter().filter(|(name, _)| words.contains(name));
    let options: Vec<_> = named
        .map(|(name, option)| format!("{name} is {option}"))
        .collect();
    options.join(", ")
}

/// If a settings change violates a constraint, adds the settings' option names to the remedy.
fn with_options(failure: Failure) -> Failure {
    if failure.reason != reasons::SETTINGS_UNSOUND {
        return failure;
    }
    let next = format!("{}; {}", failure.next, options_in(&failure.message));
    failure.next(next)
}

async fn set(args: &SetArgs, output: Output) -> Result<(), Failure> {
    let change = args.change.change()?;
    if change == v1::SettingsChange::default() {
        return Err(Failure::usage("no setting was given").next(
            "give a setting such as --ttl 2m; `chancery settings show` prints the current \
             values, and `chancery settings set --help` lists the options",
        ));
    }
    let client = args.cluster.client()?;
    let previous = current(&client, String::new()).await?;
    let write = args.write.request()?;
    let request = v1::SetSettingsRequest {
        change: Some(change),
        ..Default::default()
    };
    let changed = write
        .send(client.send(request))
        .await
        .map_err(with_options)?;
    let committed = write.committed(changed.committed).await?;
    let view = SettingsView::of(changed.settings, changed.spans, Some(committed))?;
    if output.is_json() {
        return output.record(&view, &COLUMNS);
    }
    output.record(&differences(&previous, &view)?, &COLUMNS)?;
    let required = |it: &SettingsView| required_names(&it.issuer_url, &it.server_names);
    if (required(&view).iter()).any(|name| !required(&previous).contains(name)) {
        output
            .note("\nnext: add the name to the nodes' certificates:\n  chancery node renew --all");
    }
    Ok(())
}

/// The settings that changed, each with its previous and its present value, and the committed
/// state.
fn differences(previous: &SettingsView, view: &SettingsView) -> Result<Value, Failure> {
    let before = serde_json::to_value(previous).map_err(Failure::local)?;
    let mut after = serde_json::to_value(view).map_err(Failure::local)?;
    if let Value::Object(members) = &mut after {
        members.retain(|name, value| name == "committed" || before.get(name) != Some(value));
        for (name, value) in members {
            if let (Some(Value::String(old)), Value::String(new)) = (before.get(name), &*value) {
                *value = Value::String(format!("{old} -> {new}"));
            }
        }
    }
    Ok(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_names_in_a_message_are_mapped_to_their_options() {
        let text = "ttl_default_s is 300, and must be at most ttl_cap_s = 60";
        assert_eq!(
            options_in(text),
            "ttl_default_s is --ttl, ttl_cap_s is --ttl-cap"
        );
        assert_eq!(options_in("my_ttl_cap_s is 3"), "");
    }

    #[test]
    fn the_table_of_setting_options_matches_the_command_line() {
        let command = <ChangeArgs as Args>::augment_args(clap::Command::new("set"));
        let known: Vec<_> = command
            .get_arguments()
            .filter_map(|argument| argument.get_long())
            .collect();
        assert_eq!(known.len(), OPTIONS.len());
        for (_, option) in OPTIONS {
            assert!(known.contains(&option.trim_start_matches("--")), "{option}");
        }
    }
}
