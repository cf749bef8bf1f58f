//! One generation of an account's tokens: when it is refreshed, and what is scrubbed with it.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use chancery_connection::account::{Tokens, now_ms};
use metrics::Counter;
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::{
    issued::{FetchedCredential, Issued},
    scrub::{Scrubber, Text},
};

const MINUTE_MS: u64 = 60_000;
/// How often a token without a stated lifetime is refreshed.
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The longest time between refreshes. Providers expire refresh tokens that are not used.
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
/// As for other short-lived credentials, only the end of a token is scrubbed.
const SCRUBBED_BYTES: usize = 48;
/// A shorter text would match by chance.
const MIN_SCRUBBED_BYTES: usize = 8;
/// Two tokens for each of the generations that [`hold_off`] allows within one lifetime, and a margin.
const MAX_SCRUBBED: usize = 80;

pub(super) struct Generation {
    pub(super) tokens: Tokens,
    pub(super) issued: Arc<Issued>,
    /// Whether a 401 has asked for a refresh.
    pub(super) is_rejected: AtomicBool,
    /// Whether the API has accepted the access token since the account was signed out.
    pub(super) is_accepted: AtomicBool,
    /// The ends of these tokens and of unexpired earlier ones, with their expiry times.
    scrubbed: Zeroizing<Vec<(String, u64)>>,
}

impl Generation {
    /// From now on, streams that began under `previous` scrub the new tokens too.
    pub(super) fn new(
        tokens: Tokens,
        previous: Option<&Self>,
        found: Counter,
    ) -> Result<Self, String> {
        let now_ms = now_ms();
        // The extra minute is for the provider's clock.
        let own = [&tokens.refresh, &tokens.access].map(|it| {
            (
                end_of(it).to_owned(),
                tokens.expires_ms().saturating_add(MINUTE_MS),
            )
        });
        let earlier = previous
            .iter()
            .flat_map(|it| it.scrubbed.iter())
            .chain(&tokens.earlier);
        let mut scrubbed = Zeroizing::new(Vec::<(String, u64)>::new());
        for entry in earlier.filter(|it| it.1 > now_ms).chain(&own) {
            scrubbed.retain(|it| it.0 != entry.0);
            scrubbed.push(entry.clone());
        }
        let excess = scrubbed.len().saturating_sub(MAX_SCRUBBED);
        scrubbed.drain(..excess);
        let texts = scrubbed
            .iter()
            .map(|it| it.0.as_str())
            .chain([end_of(&tokens.client.secret)]);
        let texts: Vec<_> = texts
            .filter(|it| it.len() >= MIN_SCRUBBED_BYTES)
            .map(|it| Text::new(it.into()))
            .collect();
        let scrubber = Scrubber::new(&texts, found).map_err(|it| it.to_string())?;
        let issued = Arc::new(Issued {
            answer: FetchedCredential {
                token: Zeroizing::new(tokens.access.clone()),
                aws_keys: None,
                lifetime: Duration::from_millis(
                    tokens.expires_ms().saturating_sub(now_ms).min(DAY_MS),
                ),
            },
            scrubber,
            requested_at: Instant::now(),
        });
        if let Some(previous) = previous {
            previous.issued.scrubber.hand_over(&issued.scrubber);
        }
        Ok(Self {
            tokens,
            issued,
            is_rejected: AtomicBool::new(false),
            is_accepted: AtomicBool::new(false),
            scrubbed,
        })
    }

    /// When the tokens are refreshed, whether or not any agent uses them.
    pub(super) fn due_ms(&self) -> u64 {
        let tokens = &self.tokens;
        if tokens.refresh.is_empty() {
            return tokens.expires_ms();
        }
        let for_access = tokens
            .lifetime_ms
            .map_or(HOUR_MS, |it| it - (it / 3).min(10 * MINUTE_MS));
        // Near the end of a session, each refresh token lasts half as long as the one before.
        let for_refresh = tokens
            .refresh_lifetime_ms
            .map_or(DAY_MS, |it| (it / 2).max(5_000));
        tokens
            .issued_ms
            .saturating_add(for_access.min(for_refresh).min(DAY_MS))
    }

    /// Whether a 401 may cause a refresh now.
    pub(super) fn may_refresh_early(&self) -> bool {
        self.issued.requested_at.elapsed()
            >= hold_off(self.tokens.rejections, self.tokens.lifetime_ms)
    }

    /// Completes the provider's response to a refresh with what the next generation inherits.
    pub(super) fn successor(&self, mut next: Tokens) -> Tokens {
        if next.refresh.is_empty() {
            next.refresh.clone_from(&self.tokens.refresh);
            next.refresh_lifetime_ms = next.refresh_lifetime_ms.or(self.tokens.refresh_lifetime_ms);
        }
        next.sign_in_secret.clone_from(&self.tokens.sign_in_secret);
        if next.issued_ms < self.due_ms() {
            next.rejections = self.tokens.rejections.saturating_add(1);
        }
        next.earlier = self.scrubbed.to_vec();
        next
    }
}

/// How long a 401 causes no refresh, after this many in a row have. An agent can often provoke a 401.
/// The count is sealed with the tokens, so the limit holds for all gateways together.
fn hold_off(rejections: u32, lifetime_ms: Option<u64>) -> Duration {
    let longest = (lifetime_ms.unwrap_or(0).min(DAY_MS) / 16).max(5 * MINUTE_MS);
    match rejections {
        0 => Duration::ZERO,
        count => Duration::from_millis(longest.min(15_000 << count.min(16))),
    }
}

fn end_of(token: &str) -> &str {
    token
        .get(token.len().saturating_sub(SCRUBBED_BYTES)..)
        .unwrap_or(token)
}

#[cfg(test)]
mod tests {
    use chancery_oauth::OAuthClient;
    use serde_json::{Value, json};

    use super::*;

    fn tokens(response: &Value) -> Tokens {
        Tokens::parse(
            response.to_string().as_bytes(),
            &OAuthClient::default(),
            now_ms(),
        )
        .unwrap()
    }

    fn open(tokens: Tokens, previous: Option<&Generation>) -> Generation {
        Generation::new(tokens, previous, Counter::noop()).unwrap()
    }

    #[test]
    fn old_streams_and_restarted_gateways_scrub_every_generation() {
        let named = |name: &str| tokens(&json!({ "access_token": name, "expires_in": 3600 }));
        let first = open(named("token-one"), None);
        let second = open(first.successor(named("token-two")), Some(&first));
        let third = open(second.successor(named("token-six")), Some(&second));
        let restarted = open(third.tokens.clone(), None);
        for generation in [first, second, third, restarted] {
            let text = generation
                .issued
                .scrubber
                .whole("token-one token-two token-six".into());
            assert_eq!(text, "********* ********* *********");
        }
    }

    #[test]
    fn a_refresh_is_due_before_either_token_expires() {
        for (access, refresh, due) in [
            (60, 0, 40),
            (3_600, 0, 3_000),
            (3_600, 600, 300),
            (0, 0, 3_600),
            (9_999_999, 0, 86_400),
        ] {
            let response = json!({
                "access_token": "a", "expires_in": access,
                "refresh_token": "r", "refresh_expires_in": refresh,
            });
            let generation = open(tokens(&response), None);
            assert_eq!(
                generation.due_ms() - generation.tokens.issued_ms,
                due * 1_000
            );
        }
    }

    #[test]
    fn provoked_refreshes_cannot_push_an_unexpired_token_out_of_the_scrubber() {
        for lifetime_ms in [HOUR_MS, 2 * HOUR_MS, DAY_MS] {
            let waits = (0..MAX_SCRUBBED as u32 / 2).map(|it| hold_off(it, Some(lifetime_ms)));
            assert!(waits.sum::<Duration>() > Duration::from_millis(lifetime_ms + MINUTE_MS));
        }
    }

    #[test]
    fn a_stream_scrubs_its_own_token_after_any_number_of_refreshes() {
        let numbered = |it: usize| tokens(&json!({ "access_token": format!("token-{it:03}") }));
        let first = open(numbered(0), None);
        let stream = first.issued.clone();
        let last = (1..=MAX_SCRUBBED).fold(first, |previous, it| {
            open(previous.successor(numbered(it)), Some(&previous))
        });
        let text = format!("token-000 {}", last.tokens.access);
        assert_eq!(stream.scrubber.whole(text.into()), "********* *********");
    }
}
