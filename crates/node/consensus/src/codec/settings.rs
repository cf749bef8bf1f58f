//! The replicated settings.

use chancery_authority::{
    DEFAULT_PERSON_GRACE_S, PreviousDurations, Settings, SettingsChange, WhenBehind,
};
use chancery_credential::{AudiencePattern, Revision};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    scalar::{parse, text},
};

macro_rules! convert {
    ($($(#[$_doc:meta])+ $name:ident = $_default:literal,)+) => {
        pub(super) fn settings(settings: &Settings) -> pb::Settings {
            let left = &settings.previous;
            pb::Settings {
                trust_domain: text(&settings.trust_domain),
                issuer_url: settings.issuer_url.clone(),
                rho_percent: settings.rho_percent,
                $($name: settings.$name,)+
                records_when_behind: when_behind(settings.records_when_behind).into(),
                slow_on_alert: settings.throttle_on_alert,
                second_person: settings.two_person_approval,
                sensitive: settings.sensitive.iter().map(text).collect(),
                hold_idle_days: settings.hold_idle_days,
                person_grace_s: match settings.person_grace_s {
                    DEFAULT_PERSON_GRACE_S => 0,
                    seconds => seconds,
                },
                person_login_s: settings.person_login_s,
                unisolated_self_approval: settings.unisolated_self_approval,
                server_names: settings.server_names.clone(),
                former: (*left != PreviousDurations::default()).then(|| previous(left)),
            }
        }

        pub(super) fn read_settings(settings: &pb::Settings) -> Result<Settings, Undecodable> {
            let previous = settings.former.as_ref().map(read_previous);
            Ok(Settings {
                trust_domain: parse("the trust domain", &settings.trust_domain)?,
                issuer_url: settings.issuer_url.clone(),
                rho_percent: settings.rho_percent,
                $($name: settings.$name,)+
                records_when_behind: read_when_behind(settings.records_when_behind())?,
                throttle_on_alert: settings.slow_on_alert,
                two_person_approval: settings.second_person,
                sensitive: read_audiences(&settings.sensitive)?,
                hold_idle_days: settings.hold_idle_days,
                person_grace_s: match settings.person_grace_s {
                    0 => DEFAULT_PERSON_GRACE_S,
                    seconds => seconds,
                },
                person_login_s: settings.person_login_s,
                unisolated_self_approval: settings.unisolated_self_approval,
                server_names: settings.server_names.clone(),
                previous: previous.unwrap_or_default(),
            })
        }

        pub(super) fn settings_change(change: &SettingsChange) -> pb::SettingsChange {
            pb::SettingsChange {
                issuer_url: change.issuer_url.clone(),
                $($name: change.$name,)+
                records_when_behind: change.records_when_behind.map(|it| when_behind(it).into()),
                slow_on_alert: change.throttle_on_alert,
                second_person: change.two_person_approval,
                hold_idle_days: change.hold_idle_days,
                person_grace_s: change.person_grace_s,
                person_login_s: change.person_login_s,
                unisolated_self_approval: change.unisolated_self_approval,
                server_names: (change.server_names.clone()).map(|names| pb::ServerNames { names }),
                sensitive: change.sensitive.as_ref().map(|all| pb::AudiencePatterns {
                    patterns: all.iter().map(text).collect(),
                }),
            }
        }

        pub(super) fn read_settings_change(
            change: &pb::SettingsChange,
        ) -> Result<SettingsChange, Undecodable> {
            let behind = (change.records_when_behind).map(|_| change.records_when_behind());
            Ok(SettingsChange {
                issuer_url: change.issuer_url.clone(),
                $($name: change.$name,)+
                records_when_behind: behind.map(read_when_behind).transpose()?,
                throttle_on_alert: change.slow_on_alert,
                two_person_approval: change.second_person,
                hold_idle_days: change.hold_idle_days,
                person_grace_s: change.person_grace_s,
                person_login_s: change.person_login_s,
                unisolated_self_approval: change.unisolated_self_approval,
                server_names: change.server_names.as_ref().map(|all| all.names.clone()),
                sensitive: (change.sensitive.as_ref())
                    .map(|all| read_audiences(&all.patterns))
                    .transpose()?,
            })
        }
    };
}

chancery_authority::number_settings!(convert);

fn read_audiences(patterns: &[String]) -> Result<Vec<AudiencePattern>, Undecodable> {
    let read = |pattern: &String| parse("a sensitive audience", pattern);
    patterns.iter().map(read).collect()
}

const fn previous(spans: &PreviousDurations) -> pb::FormerSpans {
    let PreviousDurations {
        since,
        freshness_ms,
        v_max_ms,
        jwks_max_age_s,
    } = *spans;
    pb::FormerSpans {
        since: since.0,
        freshness_ms,
        v_max_ms,
        jwks_max_age_s,
    }
}

const fn read_previous(spans: &pb::FormerSpans) -> PreviousDurations {
    PreviousDurations {
        since: Revision(spans.since),
        freshness_ms: spans.freshness_ms,
        v_max_ms: spans.v_max_ms,
        jwks_max_age_s: spans.jwks_max_age_s,
    }
}

fn when_behind(setting: WhenBehind) -> pb::RecordsWhenBehind {
    match setting {
        WhenBehind::Refuse => pb::RecordsWhenBehind::Refuse,
        WhenBehind::Drop => pb::RecordsWhenBehind::Drop,
    }
}

fn read_when_behind(setting: pb::RecordsWhenBehind) -> Result<WhenBehind, Undecodable> {
    match setting {
        pb::RecordsWhenBehind::Refuse => Ok(WhenBehind::Refuse),
        pb::RecordsWhenBehind::Drop => Ok(WhenBehind::Drop),
        pb::RecordsWhenBehind::Unspecified => {
            Err(Undecodable::Unknown("the `records_when_behind` setting"))
        }
    }
}
