//! `cluster-settings.md`: the options of `settings set`, with the defaults of the state machine.

use std::time::Duration;

use chancery_admin::time::DurationArg;
use chancery_authority::Settings;
use chancery_testing::{assert_generated_section, markdown_table};
use clap::CommandFactory as _;

use crate::Chancery;

fn default(option: &str) -> String {
    let it = Settings::new("example.org".parse().unwrap(), "");
    let ms = |ms| DurationArg(Duration::from_millis(ms)).to_string();
    let value = match option {
        "issuer-url" => return "Set by `chancery init`".to_owned(),
        "ttl" => ms(it.ttl_default_s * 1000),
        "ttl-cap" => ms(it.ttl_cap_s * 1000),
        "leeway" => ms(it.leeway_s * 1000),
        "jwks-max-age" => ms(it.jwks_max_age_s * 1000),
        "epoch" => ms(it.epoch_s * 1000),
        "freshness" => ms(it.freshness_ms),
        "tick" => ms(it.tick_ms),
        "heartbeat" => ms(it.heartbeat_ms),
        "election-min" => ms(it.election_min_ms),
        "election-max" => ms(it.election_max_ms),
        "verifier-default-age" => ms(it.v_default_ms),
        "verifier-max-age" => ms(it.v_max_ms),
        "records-when-behind" => format!("{:?}", it.records_when_behind).to_lowercase(),
        "slow-on-alert" => it.throttle_on_alert.to_string(),
        "second-person" => it.two_person_approval.to_string(),
        "sensitive" if it.sensitive.is_empty() => "none".to_owned(),
        "server-name" if it.server_names.is_empty() => "none".to_owned(),
        "hold-idle-days" => it.hold_idle_days.to_string(),
        "person-grace-s" => it.person_grace_s.to_string(),
        "person-login-s" => it.person_login_s.to_string(),
        "unisolated-self-approval" => it.unisolated_self_approval.to_string(),
        other => panic!("add the default of --{other} here"),
    };
    format!("`{value}`")
}

#[test]
fn the_reference_is_current() {
    let mut chancery = Chancery::command();
    chancery.build();
    let settings = chancery.find_subcommand("settings").unwrap();
    let options = settings.find_subcommand("set").unwrap().get_arguments();
    let options = options.filter(|it| it.get_help_heading() == Some("Settings"));
    let rows = options.map(|option| {
        let mut help = option
            .get_long_help()
            .or(option.get_help())
            .unwrap()
            .to_string();
        help = format!("{}.", help.trim_end_matches('.'));
        for value in option.get_possible_values() {
            if let Some(meaning) = value.get_help() {
                help += &format!(" `{}`: {meaning}.", value.get_name());
            }
        }
        [
            format!("`{option}`"),
            default(option.get_long().unwrap()),
            help,
        ]
    });
    let table = markdown_table(["Option", "Default", "Meaning"], rows);
    assert!(table.contains("--ttl-cap"), "no options were found");
    assert_generated_section("docs/reference/cluster-settings.md", &table);
}
