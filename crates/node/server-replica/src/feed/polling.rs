//! Changes since a revision, for services that poll: a page of changes, or of the full state.
//!
//! ```text
//!  since ─┬─ a revision whose changes are kept ──► the changes after it
//!         ├─ empty, another cluster ID, too old ─► the full state, page by page
//!         └─ a position in that listing ─────────► the next page
//! ```
//!
//! Each page of a full listing is read from the state at that moment, so an entry that is dropped
//! between two pages may appear in none. The `next` of the last page therefore requests the changes
//! since before the first page, and the poller may verify tokens only after it has read those too.

use std::{fmt, str::FromStr};

use chancery_authority::ViewCursor;
use chancery_credential::{ConsistencyToken, Revision, SigningKeyNumber};
use chancery_revocation::Change;
use chancery_server_listener::caller::{Identity, QuotaKey};
use tonic::Status;

use super::{RevocationFeed, snapshot::Part};
use crate::parse;

/// The position from which a poller continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Since {
    Beginning,
    /// The poller has every change up to here.
    Known(ConsistencyToken),
    /// The poller is reading the full listing, which began at this revision.
    Within(ConsistencyToken, ViewCursor),
}

/// The text is no valid `since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected the `next` value of an earlier response, a consistency token, or an empty value")]
pub struct InvalidSince;

/// One page of revocation changes for a poller, with the cursor for its next request.
#[derive(Debug)]
pub struct Page {
    /// The poller has to discard what it knew before.
    pub resync: bool,
    pub changes: Vec<Change>,
    /// The `since` of the next request.
    pub next: String,
    pub more: bool,
    /// The revision up to which the poller is complete when `more` is false.
    pub revision: Revision,
    pub age_ms: u64,
}

impl RevocationFeed {
    /// The page after `since`, of about `weight` bytes. Waits for a turn of `poller` first.
    pub async fn changes(
        &self,
        poller: &Identity,
        since: &str,
        weight: usize,
    ) -> Result<Page, Status> {
        let since: Since = parse::field("since", since)?;
        drop(self.scheduler.take(QuotaKey::of(poller)).await);
        let cluster_id = self.replica.consensus.view().cluster_id();
        match since {
            Since::Known(token) if token.lineage == cluster_id => {
                self.check_resumption(poller, token).await?;
                match self.recent_changes(token.revision, weight)? {
                    Some(page) => Ok(page),
                    None => self.list_full_state(None, weight).await,
                }
            }
            Since::Within(began, cursor) if began.lineage == cluster_id => {
                self.check_resumption(poller, began).await?;
                self.list_full_state(Some((began, cursor)), weight).await
            }
            _ => self.list_full_state(None, weight).await,
        }
    }

    /// The changes after a revision; `None` when some of them are no longer kept.
    fn recent_changes(&self, since: Revision, weight: usize) -> Result<Option<Page>, Status> {
        let through = || {
            // Read before the changes: all up to this revision are in `recent` by then.
            let through = self.replica.consensus.view().revision();
            (through, self.recent.after(since, through, weight))
        };
        let ((through, found), current) = self.replica.read(through)?;
        let Some(found) = found else {
            return Ok(None);
        };
        let last = found.last().map(|(revision, _)| *revision);
        let more = match last {
            Some(last) => self.has_more(last, through),
            None => false,
        };
        // Never before what the poller already has, nor after what this page contains.
        let reached = match last {
            Some(last) if more => last,
            _ => through.max(since),
        };
        Ok(Some(Page {
            resync: false,
            changes: (found.iter())
                .flat_map(|(_, changes)| changes.iter().cloned())
                .collect(),
            next: self.replica.token_for(reached),
            more,
            revision: reached,
            age_ms: u64::try_from(current.age.as_millis()).unwrap_or(u64::MAX),
        }))
    }

    /// Whether changes after `last` are kept, or were kept and have been dropped.
    fn has_more(&self, last: Revision, through: Revision) -> bool {
        let found = self.recent.after(last, through, 1);
        found.is_none_or(|found| !found.is_empty())
    }

    /// A page of the full revocation state: the first, or the one after a cursor.
    async fn list_full_state(
        &self,
        within: Option<(ConsistencyToken, ViewCursor)>,
        weight: usize,
    ) -> Result<Page, Status> {
        let read = || {
            // Read before the state, which is then at least as recent.
            let began = self.replica.consensus.view().consistency_token();
            let cursor = within.as_ref().map(|(_, cursor)| cursor);
            let part = (self.replica.consensus).read_state(|state| Part::of(state, cursor, weight));
            (began, part)
        };
        let ((now, part), current) = self.replica.read(read)?;
        let read_at = tokio::time::Instant::now();
        self.pace.admit(part.changes.len()).await;
        // Readers see the state of this page from here on, so the changes that end the listing
        // include everything up to it.
        self.replica.catch_up_to(part.revision).await?;
        let resync = within.is_none();
        let began = within.map_or(now, |(began, _)| began);
        let is_complete = resync && part.cursor.is_none();
        let next = match part.cursor {
            Some(cursor) => Since::Within(began, cursor).to_string(),
            None => began.to_string(),
        };
        Ok(Page {
            resync,
            changes: part.changes,
            next,
            more: !is_complete,
            revision: began.revision,
            age_ms: u64::try_from((current.age + read_at.elapsed()).as_millis())
                .unwrap_or(u64::MAX),
        })
    }
}

/// A consistency token, alone or with a cursor after it: `~i<number>`, `~w<subject in hex>` or
/// `~t<token id>`. It needs no escapes in a URL.
impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Beginning => Ok(()),
            Self::Known(token) => token.fmt(f),
            Self::Within(token, ViewCursor::SigningKey(number)) => write!(f, "{token}~i{number}"),
            Self::Within(token, ViewCursor::Watermark(subject)) => {
                write!(f, "{token}~w{}", hex::encode(subject.to_string()))
            }
            Self::Within(token, ViewCursor::Token(id)) => write!(f, "{token}~t{id}"),
        }
    }
}

impl FromStr for Since {
    type Err = InvalidSince;

    fn from_str(text: &str) -> Result<Self, InvalidSince> {
        if text.is_empty() {
            return Ok(Self::Beginning);
        }
        let token = |text: &str| text.parse::<ConsistencyToken>().map_err(|_| InvalidSince);
        let Some((began, cursor)) = text.split_once('~') else {
            return token(text).map(Self::Known);
        };
        Ok(Self::Within(
            token(began)?,
            parse_place(cursor).ok_or(InvalidSince)?,
        ))
    }
}

fn parse_place(text: &str) -> Option<ViewCursor> {
    let (kind, key) = text.split_at_checked(1)?;
    match kind {
        "i" => key
            .parse()
            .ok()
            .map(SigningKeyNumber)
            .map(ViewCursor::SigningKey),
        "w" => {
            let text = String::from_utf8(hex::decode(key).ok()?).ok()?;
            text.parse().ok().map(ViewCursor::Watermark)
        }
        "t" => key.parse().ok().map(ViewCursor::Token),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_credential::{ClusterId, Subject, TokenId};

    const TOKEN: ConsistencyToken = ConsistencyToken {
        lineage: ClusterId {
            generation: 1,
            random: 7,
        },
        revision: Revision(42),
    };

    #[test]
    fn a_cursor_round_trips_and_is_url_safe() {
        let agent = "spiffe://example.org/team/a".parse().unwrap();
        let id = TokenId::new(SigningKeyNumber(3), [0xff; 12]);
        for since in [
            Since::Beginning,
            Since::Known(TOKEN),
            Since::Within(TOKEN, ViewCursor::SigningKey(SigningKeyNumber(9))),
            Since::Within(TOKEN, ViewCursor::Watermark(Subject::Agent(agent))),
            Since::Within(TOKEN, ViewCursor::Watermark(Subject::Everything)),
            Since::Within(TOKEN, ViewCursor::Token(id)),
        ] {
            let text = since.to_string();
            let unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
            assert!(text.bytes().all(unreserved), "RFC 3986, 2.3: {text}");
            assert_eq!(text.parse(), Ok(since), "{text}");
        }
    }

    #[test]
    fn malformed_since_values_are_rejected() {
        for cursor in ["~", "~i", "~ix", "~wzz", "~w00", "~t", "~x1", "~i1~i2"] {
            let text = format!("{TOKEN}{cursor}");
            assert_eq!(text.parse::<Since>(), Err(InvalidSince), "{text}");
        }
        for text in ["x", "~i1", "%20"] {
            assert_eq!(text.parse::<Since>(), Err(InvalidSince), "{text}");
        }
    }
}
