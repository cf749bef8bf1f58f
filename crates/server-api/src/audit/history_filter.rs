//! Validates filters for the audit log. A filter that can never match is refused, because an
//! auditor could mistake the empty result for evidence that nothing happened.

use std::{fmt::Display, str::FromStr};

use chancery_authority::Command;
use chancery_credential::{
    ConnectionName, GrantSetName, OwnerName, PrincipalName, SpiffeId, TokenId,
};
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::Status;

const ACTORS: &str = "operator:NAME, agent:SPIFFE-ID, service:NAME, node:NUMBER, birth";
const SUBJECTS: &str = "agent:SPIFFE-ID, owner:NAME, grant-set:NAME, operator:NAME, service:NAME, \
                        gateway:NAME, connection:NAME, token:ID, issuer:NUMBER, epoch:NUMBER, \
                        node:NUMBER, finding:NUMBER, everything";

/// Checks that an entry can match each filter.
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
    match text.split_once(':') {
        None if matches!(text, "" | "everything") => Ok(()),
        Some(("agent", id)) => parsed::<SpiffeId>(id),
        Some(("owner", name)) => parsed::<OwnerName>(name),
        Some(("grant-set", name)) => parsed::<GrantSetName>(name),
        // A node is admitted by its name, and known by its number from then on.
        Some(("operator" | "service" | "gateway" | "node", name)) => parsed::<PrincipalName>(name),
        Some(("connection", name)) => parsed::<ConnectionName>(name),
        Some(("token", id)) => parsed::<TokenId>(id),
        Some(("issuer", number)) => parsed::<u32>(number),
        Some(("epoch" | "finding", number)) => parsed::<u64>(number),
        _ => Err(format!("`{text}` is not one of: {SUBJECTS}")),
    }
}

fn command(text: &str) -> Result<(), String> {
    // The leader's periodic commands and gateways' leases are not in the audit log.
    let is_listed = |name: &&str| !matches!(*name, "TICK" | "COMPARE_STATE" | "LEASE_BUDGETS");
    let known: Vec<_> = Command::NAMES.into_iter().filter(is_listed).collect();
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
