//! Posts events to a webhook, signed according to <https://www.standardwebhooks.com>.
//!
//! Each finding or held call has its own queue, so an event that the receiver does not accept delays
//! only later events with the same number.

use std::{
    collections::{BTreeMap, VecDeque},
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use aws_lc_rs::{digest, hmac};
use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_admin::Failure;
use chancery_files::{read, read_secret};
use chancery_outbound::fetch::Fetcher;
use clap::Args;
use reqwest::StatusCode;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::output::Output;

/// The signing key lengths, in bytes, that Standard Webhooks allows.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 24..=64;
const KEY_PREFIX: &str = "whsec_";
const MAX_ROOTS: usize = 1 << 20;
/// The longest time between two attempts.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// Where events are posted.
#[derive(Debug, Args)]
pub struct WebhookArgs {
    /// Also POST each event to this HTTPS URL. Temporary failures are retried. An event that the
    /// receiver rejects is printed to standard error
    #[arg(long, value_name = "URL", requires = "webhook_key")]
    webhook: Option<String>,
    /// File with the secret that signs webhook requests, in the Standard Webhooks format: `whsec_`
    /// followed by 24 to 64 bytes in Base64
    #[arg(long, value_name = "FILE", requires = "webhook")]
    webhook_key: Option<PathBuf>,
    /// PEM file with the CA certificates to trust for the webhook URL [default: the system's
    /// trusted roots]
    #[arg(long, value_name = "FILE", requires = "webhook")]
    webhook_roots: Option<PathBuf>,
}

/// A webhook receiver, and the events queued for it.
pub struct Webhook {
    /// What the events are about, such as `finding`.
    noun: &'static str,
    url: String,
    key: hmac::Key,
    fetcher: Fetcher,
    /// Whether the command keeps running (`--follow`).
    follows: bool,
    output: Output,
    /// The undelivered events, by number. No queue is empty.
    queues: BTreeMap<u64, Queue>,
    last_failure: Option<Instant>,
    rejected: usize,
}

/// The undelivered events with one number, oldest first.
#[derive(Default)]
struct Queue {
    events: VecDeque<String>,
    /// The number of failed attempts to deliver the oldest queued event.
    failures: u32,
}

impl WebhookArgs {
    /// Creates the webhook client, or returns `None` without `--webhook`.
    pub fn open(
        &self,
        noun: &'static str,
        follows: bool,
        output: Output,
    ) -> Result<Option<Webhook>, Failure> {
        let (Some(url), Some(key)) = (&self.webhook, &self.webhook_key) else {
            return Ok(None);
        };
        if !url.starts_with("https://") {
            return Err(Failure::usage(format_args!(
                "the webhook URL `{url}` must start with https://, because {noun}s reveal your \
                 agents' activity"
            )));
        }
        let roots = match &self.webhook_roots {
            Some(file) => read(file, MAX_ROOTS).map_err(Failure::local)?,
            None => String::new(),
        };
        Ok(Some(Webhook {
            noun,
            url: url.clone(),
            key: read_key(key)?,
            fetcher: Fetcher::new(&roots).map_err(Failure::local)?,
            follows,
            output,
            queues: BTreeMap::new(),
            last_failure: None,
            rejected: 0,
        }))
    }
}

fn read_key(file: &Path) -> Result<hmac::Key, Failure> {
    let text = read_secret(file).map_err(Failure::local)?;
    let text = text.trim();
    let encoded = text.strip_prefix(KEY_PREFIX).unwrap_or(text);
    let bytes = STANDARD.decode(encoded).map(Zeroizing::new);
    match bytes {
        Ok(bytes) if KEY_BYTES.contains(&bytes.len()) => {
            Ok(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        }
        _ => Err(Failure::usage(format_args!(
            "`{}` does not contain a webhook secret (24 to 64 bytes in Base64)",
            file.display()
        ))
        .next("generate a secret with `openssl rand -base64 32`, and share it with the receiver")),
    }
}

/// Whether an event that got this status is not posted again.
///
/// Some statuses reject the event itself. Other 3xx and 4xx statuses indicate a wrong URL or secret,
/// which may be corrected at the receiver while a command that `follows` is running.
fn is_permanent(status: StatusCode, follows: bool) -> bool {
    match status.as_u16() {
        400 | 409 | 410 | 413 | 415 | 422 => true,
        408 | 425 | 429 | 500.. => false,
        _ => !follows,
    }
}

impl Webhook {
    /// Queues an event about the finding or call with this number.
    pub fn push(&mut self, number: u64, event: &Value) {
        let queue = self.queues.entry(number).or_default();
        queue.events.push_back(event.to_string());
    }

    /// Posts queued events, starting with those that have failed least often, until one fails. Returns
    /// the time until the next attempt is due, or `None` if no event is left.
    pub async fn deliver(&mut self) -> Option<Duration> {
        loop {
            let (&number, queue) = self.queues.iter().min_by_key(|(_, it)| it.failures)?;
            let backoff = Duration::from_secs(2_u64.saturating_pow(queue.failures));
            let since = self.last_failure.map_or(Duration::MAX, |at| at.elapsed());
            let wait = backoff.min(LONGEST_WAIT).saturating_sub(since);
            if !wait.is_zero() {
                return Some(wait);
            }
            let mut queue = self.queues.remove(&number)?;
            if self.attempt(number, queue.events.front()?).await {
                queue.events.pop_front();
                queue.failures = 0;
            } else {
                queue.failures = queue.failures.saturating_add(1);
                self.last_failure = Some(Instant::now());
            }
            if !queue.events.is_empty() {
                self.queues.insert(number, queue);
            }
        }
    }

    /// Posts all queued events, and fails if the receiver rejected any.
    pub async fn finish(mut self) -> Result<(), Failure> {
        while let Some(wait) = self.deliver().await {
            tokio::time::sleep(wait).await;
        }
        if self.rejected == 0 {
            return Ok(());
        }
        Err(Failure::refused(format_args!(
            "the webhook rejected {} of the {}s",
            self.rejected, self.noun
        ))
        .next("check the URL, the secret and the receiver's log, then run this command again"))
    }

    /// Posts an event once. Returns `false` if it has to be retried.
    async fn attempt(&mut self, number: u64, event: &str) -> bool {
        // The same event has the same ID, so that the receiver can drop a duplicate.
        let digest = digest::digest(&digest::SHA256, event.as_bytes());
        let id = hex::encode(digest.as_ref().get(..16).unwrap_or_default());
        let headers = self.headers(&id, event, SystemTime::now());
        let posted = self.fetcher.deliver(&self.url, headers, event.to_owned());
        let why = match posted.await {
            Ok(status) if status.is_success() => return true,
            Ok(status) if is_permanent(status, self.follows) => {
                self.rejected += 1;
                self.report_undelivered(number, &format!("the receiver answered {status}"), event);
                return true;
            }
            Ok(status) => format!("the receiver answered {status}"),
            Err(why) => why,
        };
        self.output.note_always(&format!(
            "could not post {} {number} to the webhook, and will retry: {why}",
            self.noun
        ));
        false
    }

    fn report_undelivered(&self, number: u64, why: &str, event: &str) {
        self.output.note_always(&format!(
            "{} {number} was not delivered to the webhook, because {why}. The event was: {event}",
            self.noun
        ));
    }

    fn headers(&self, id: &str, body: &str, now: SystemTime) -> [(&'static str, String); 3] {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let tag = hmac::sign(&self.key, format!("{id}.{now}.{body}").as_bytes());
        [
            ("webhook-id", id.to_owned()),
            ("webhook-timestamp", now.to_string()),
            ("webhook-signature", format!("v1,{}", STANDARD.encode(tag))),
        ]
    }
}

impl Drop for Webhook {
    /// Prints the events that are still queued when the command fails.
    fn drop(&mut self) {
        for (number, queue) in &self.queues {
            for event in &queue.events {
                self.report_undelivered(*number, "this command is exiting", event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhook_statuses_for_a_wrong_url_or_secret_are_retried_only_with_follow() {
        for (statuses, once, following) in [
            ([400, 413, 422], true, true),
            ([301, 401, 404], true, false),
            ([408, 429, 503], false, false),
        ] {
            for status in statuses.map(|it| StatusCode::from_u16(it).unwrap()) {
                let permanent = [false, true].map(|follows| is_permanent(status, follows));
                assert_eq!(permanent, [once, following], "{status}");
            }
        }
    }
}
