//! Validates filters for the audit log. A filter that can never match is refused, because an
//! auditor could mistake the empty result for evidence that nothing happened.

use std::{fmt::Display, str::FromStr};

use chancery_authority::{AboutKind, Command};
use chancery_credential::{PrincipalName, SpiffeId};
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::Status;

const ACTORS: &str = "operator:NAME, agent:SPIFFE-ID, service:NAME, node:NUMBER, birth";

/// Rejects an audit log query with a malformed filter or a time range that ends before it begins.
///
/// # Errors
/// `INVALID_FIELD`, with the values that are allowed.
pub(crate) fn check(message: &v1::ListHistoryRequest) -> Result<(), Status> {
    let refused = |field: &'static str| move |why: String| parse::invalid(field, why);
    actor(&message.actor).map_err(refused("actor"))?;
    about(&message.about).map_err(refused("about"))?;
    command(&message.command).map_err(refused("command"))?;
    if message.until_ms != 0 && message.since_ms > message.until_ms {
        return Err(parse::invalid(
            "since",
            "the time is after `until`, so no entry can match",
        ));
    }
    Ok(())
}

fn actor(text: &str) -> Result<(), String> {
    match text.split_once(':') {
        None if matches!(text, "" | "birth") => Ok(()),
        Some(("operator" | "service", name)) => parsed::<PrincipalName>(name),
        Some(("agent", id)) => parsed::<SpiffeId>(id),
        Some(("node", number)) => parsed::<u64>(number),
        _ => Err(format!("`{text}` is not one of: {ACTORS}")),
    }
}

fn about(text: &str) -> Result<(), String> {
    if matches!(text, "" | "everything") {
        return Ok(());
    }
    if let Some((prefix, name)) = text.split_once(':')
        && let Some(kind) = AboutKind::ALL.iter().find(|kind| kind.prefix() == prefix)
    {
        return kind.check_name(name);
    }
    let kinds: Vec<_> = AboutKind::ALL.iter().map(|kind| kind.syntax()).collect();
    Err(format!(
        "`{text}` is not one of: {}, everything",
        kinds.join(", ")
    ))
}

fn command(text: &str) -> Result<(), String> {
    // The leader's periodic commands and gateways' leases are not in the audit log.
    let is_listed = |name: &&str| !matches!(*name, "TICK" | "COMPARE_STATE" | "LEASE_BUDGETS");
    let mut known: Vec<_> = Command::NAMES.into_iter().filter(is_listed).collect();
    known.dedup();
    if text.is_empty() || known.contains(&text) {
        return Ok(());
    }
    Err(format!("`{text}` is not one of: {}", known.join(", ")))
}

fn parsed<T>(text: &str) -> Result<(), String>
where
    T: FromStr,
    T::Err: Display,
{
    match text.parse::<T>() {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("`{text}`: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_that_the_audit_log_shows_are_accepted_as_filters() {
        let commands = [
            Command::RemoveIdentityProvider("ci".parse().unwrap()),
            Command::RemoveAudience("https://deploy.example".parse().unwrap()),
            Command::RemoveTrustDomain("partner.example".parse().unwrap()),
        ];
        let key = chancery_credential::KeyThumbprint::of_spki(b"key");
        let others = [format!("key:{key}"), "pending:7".to_owned()];
        for subject in commands.iter().flat_map(Command::about).chain(others) {
            assert_eq!(about(&subject), Ok(()), "{subject}");
        }
    }

    #[test]
    fn valid_filters_are_accepted() {
        for text in [
            "",
            "birth",
            "operator:root",
            "agent:spiffe://a.b/c",
            "node:1",
        ] {
            assert_eq!(actor(text), Ok(()), "{text}");
        }
        for text in [
            "",
            "everything",
            "owner:payments",
            "grant-set:base",
            "node:2",
            "node:n2",
            "issuer:7",
            "epoch:1",
            "token:AAAAAQAAAAAAAAAAAAAAAA",
        ] {
            assert_eq!(about(text), Ok(()), "{text}");
        }
        assert_eq!(command("SUSPEND"), Ok(()));
    }

    #[test]
    fn an_invalid_filter_is_an_error_instead_of_an_empty_result() {
        for text in [
            "root",
            "operator:",
            "owner:payments",
            "agent:billing",
            "node:n1",
        ] {
            assert!(actor(text).is_err(), "{text}");
        }
        for text in [
            "payments",
            "agents:spiffe://a.b/c",
            "agent:billing",
            "issuer:x",
            "everything:x",
        ] {
            assert!(about(text).is_err(), "{text}");
        }
        let refused = command("SUSPENDED").err().unwrap_or_default();
        assert!(
            refused.contains("SUSPEND, RESUME") && !refused.contains("TICK"),
            "{refused}"
        );
    }

    #[test]
    fn a_time_range_that_ends_before_it_begins_is_refused() {
        let between = |since_ms, until_ms| {
            check(&v1::ListHistoryRequest {
                since_ms,
                until_ms,
                ..v1::ListHistoryRequest::default()
            })
        };
        assert!(between(2, 0).is_ok() && between(2, 2).is_ok());
        assert!(between(3, 2).is_err());
    }
}
