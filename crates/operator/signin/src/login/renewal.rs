//! Checks during a login that later runs will work: the provider must renew the ID token, and the
//! cluster must accept the renewed one.

use std::time::Duration;

use chancery_admin::{Failure, Kind, Notes, time::DurationArg};
use chancery_client::{Client, v1};

use super::person::{Session, present_login};

/// Warn if ID tokens are older than this when they arrive, because their age shortens the grace
/// period.
const TOLERANCE: Duration = Duration::from_secs(30);
const ROUNDING: Duration = Duration::from_secs(3);
const SAME_CLAIMS: &str = "ask the identity provider's administrator to put the same claims into refreshed \
    ID tokens as into the first, or ask a Chancery admin for a rule that needs only claims that both have";

/// Tests that the login can be renewed: refreshes the session's ID token, and sends the new token
/// to the cluster. Returns how long a run keeps its access with each refreshed token.
pub(super) async fn test(
    session: &mut Session,
    client: &Client,
    person: &v1::Person,
    notes: Notes,
) -> Result<Duration, Failure> {
    let untested = |failure: &Failure| {
        notes.note_always(&format!(
            "warning: renewing your login could not be tested: {failure}"
        ));
    };
    let token = session.refresh_token.clone();
    let mut renewed = session.refresh().await;
    // Some providers refuse a refresh that names any scopes, or scopes that they did not grant. So
    // retry once without scopes.
    if session.refusal.is_some() && session.endpoint.refresh_scope.take().is_some() {
        session.refresh_token = token;
        renewed = session.refresh().await;
    }
    if let Err(failure) = renewed {
        untested(&failure);
    }
    let grace = Duration::from_secs(person.grace_s);
    let confirmed = match present_login(client, &session.id_token).await {
        Ok(confirmed) => confirmed,
        Err(failure) if failure.kind == Kind::Refused => return Err(not_accepted(failure)),
        Err(failure) => {
            untested(&failure);
            None
        }
    };
    if let Some(renewed) = &confirmed {
        compare_rules(person, renewed, notes)?;
    }
    let lasts = confirmed.and_then(|it| it.valid_for_s);
    // Ignore a small difference from the grace period, because both the token's `iat` and the
    // node's answer are rounded to seconds.
    let is_shorter = |it: &Duration| *it + ROUNDING < grace;
    let lasts = lasts
        .map(Duration::from_secs)
        .filter(is_shorter)
        .unwrap_or(grace);
    let lost = DurationArg(grace.saturating_sub(lasts));
    let remedy = "ask a Chancery admin to raise the setting `person-grace-s`, and to check the nodes' clocks";
    if lasts < (grace / 3).min(TOLERANCE) {
        let why = format_args!(
            "your runs would have no access, because the identity provider's ID tokens are at least {lost} \
             old when they arrive, and the grace period is {}",
            DurationArg(grace)
        );
        return Err(Failure::refused(why).next(remedy));
    }
    if lost.0 > TOLERANCE {
        notes.note_always(&format!(
            "warning: the identity provider's ID tokens are {lost} old when they arrive, which shortens \
             the grace period. To make up for it, {remedy}"
        ));
    }
    Ok(lasts)
}

/// Checks that the renewed ID token gives the same access as the first one. Fails if the person
/// loses access to an agent, and warns if their grant set changes.
///
/// This can happen if the renewed token lacks a claim, and so matches a different identity provider
/// rule. Every run would then use that rule.
fn compare_rules(first: &v1::Person, renewed: &v1::Person, notes: Notes) -> Result<(), Failure> {
    if let Some(lost) = first.agents.iter().find(|it| !renewed.agents.contains(it)) {
        let why = format_args!("it matches another rule, which does not list the agent {lost}");
        return Err(not_accepted(Failure::refused(why)));
    }
    if renewed.grant_set != first.grant_set {
        notes.note_always(&format!(
            "warning: your runs get the grant set {} instead of {}, because the ID token that the \
             identity provider renewed matches another rule. To avoid that, {SAME_CLAIMS}",
            renewed.grant_set, first.grant_set
        ));
    }
    Ok(())
}

fn not_accepted(failure: Failure) -> Failure {
    let message = format!(
        "your runs would fail, because the cluster refuses the ID token that the identity provider \
         renewed: {}",
        failure.message
    );
    Failure { message, ..failure }.next(SAME_CLAIMS)
}
