//! Checks a batch of credentials, each in the same way as `Check`. Credentials that are newer than
//! this node's state share one renewal of the read lease.

use chancery_credential::Audience;
use chancery_machine::SystemClock;
use chancery_revocation::{
    Behind, Facts, InPlace, Limits, Reason, Standing, Verdict, validate_facts,
    validate_facts_together,
};
use chancery_server_listener::{caller::Caller, scheduler::PermitBudget};
use chancery_server_replica::{consistency::stale, parse};
use chancery_wire::v1::{self, credential::Credential};
use prost::Message as _;
use tonic::Status;

use super::{
    check_metrics::count_checks,
    check_stream::StreamPacer,
    checker::{Checker, alarm},
    facts::{StatedFacts, encoded_facts},
};
use crate::stream_refusal::refusal;

/// The maximum number of credentials in a batch.
const MAX_CREDENTIALS: usize = 1000;
/// The work units that parsing or verifying a token costs; unsigned token facts cost one. A permit
/// covers eight tokens, about half a millisecond.
const TOKEN_PIECES: usize = PermitBudget::PIECES / 8;

/// The work units that each credential of a batch costs, once to parse it and once to validate it.
fn pieces_each(message: &chancery_wire::EncodedCheckStreamRequest) -> usize {
    let has_only_facts = (message.credentials.iter()).all(|it| encoded_facts(it).is_some());
    if has_only_facts { 1 } else { TOKEN_PIECES }
}

/// The work units of a whole batch.
pub(super) fn pieces(message: &chancery_wire::EncodedCheckStreamRequest) -> usize {
    2 * pieces_each(message) * message.credentials.len()
}

/// Checks a batch, taking as many scheduler permits as it needs.
///
/// # Errors
/// The whole batch is refused: its size or `min_revision` is invalid, the caller has too many
/// rejections, or this node's state is stale.
pub(super) async fn check_batch(
    checker: &Checker,
    caller: &Caller,
    message: &chancery_wire::EncodedCheckStreamRequest,
    pace: &mut StreamPacer,
) -> Result<v1::CheckedBatch, Status> {
    caller.hear()?;
    let count = message.credentials.len();
    if count == 0 || count > MAX_CREDENTIALS {
        let why =
            format!("the batch has {count} credentials, but must have 1 to {MAX_CREDENTIALS}");
        return Err(parse::invalid("credentials", why));
    }
    if !checker.replica.has_applied(&message.min_revision) {
        pace.pause().await;
        checker
            .replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
    }
    let limits = checker.limits()?;
    let each = pieces_each(message);
    let per_turn = PermitBudget::PIECES / each;
    let mut stated = Vec::with_capacity(count);
    let mut foreign = Vec::new();
    let mut credentials = message.credentials.iter().enumerate();
    while stated.len() < count {
        let next = per_turn.min(count - stated.len());
        pace.acquire_permit(each * next).await;
        for (at, credential) in credentials.by_ref().take(next) {
            let set_aside = |token, audience| {
                foreign.push(ForeignToken {
                    at,
                    token,
                    audience,
                });
            };
            stated.push(ParsedCredential::read(
                checker, caller, credential, set_aside,
            ));
        }
    }
    if !foreign.is_empty() {
        pace.pause().await;
        recheck_audiences(checker, caller, foreign, &mut stated).await;
    }
    let mut verdicts = validate_each(checker, limits, &stated, each, pace).await;
    if verdicts.iter().any(is_behind) {
        pace.pause().await;
        let is_proved = checker.replica.next_read_lease().await.is_ok();
        // All are validated again: what was valid before the wait may be revoked by now.
        verdicts = validate_each(checker, limits, &stated, each, pace).await;
        for (verdict, stated) in verdicts.iter_mut().zip(&stated) {
            if let (Ok(verdict), Ok(stated)) = (verdict, stated) {
                stated.resolve_behind(verdict, is_proved);
            }
        }
    }
    Ok(batch_message(checker, verdicts))
}

/// A token for an audience that the calling service is not registered for, as far as this node
/// knew.
struct ForeignToken {
    at: usize,
    token: String,
    audience: Audience,
}

/// Validates the audiences again after a read lease renewal: a refusal is final only when this
/// node's state is recent.
async fn recheck_audiences(
    checker: &Checker,
    caller: &Caller,
    foreign: Vec<ForeignToken>,
    stated: &mut [Result<ParsedCredential<'_>, Status>],
) {
    let proved = checker.replica.next_read_lease().await;
    for ForeignToken {
        at,
        token,
        audience,
    } in foreign
    {
        let read = if checker.serves_audience(caller, &audience) {
            Ok(ParsedCredential::Token(token))
        } else {
            Err(proved
                .clone()
                .err()
                .unwrap_or_else(|| checker.other_audience(caller, &audience)))
        };
        if let Some(stated) = stated.get_mut(at) {
            *stated = read;
        }
    }
}

type Validated<'a> = Result<Verdict<()>, &'a Status>;

const fn is_behind(validated: &Validated<'_>) -> bool {
    matches!(validated, Ok(Verdict::Behind(_)))
}

/// Checks all credentials. Each costs `each` work units of a permit.
async fn validate_each<'a>(
    checker: &Checker,
    limits: Limits,
    stated: &'a [Result<ParsedCredential<'_>, Status>],
    each: usize,
    pace: &mut StreamPacer,
) -> Vec<Validated<'a>> {
    let mut verdicts = Vec::with_capacity(stated.len());
    for chunk in stated.chunks(PermitBudget::PIECES / each) {
        pace.acquire_permit(each * chunk.len()).await;
        let read = chunk.iter().filter_map(|stated| stated.as_ref().ok());
        let mut validated = validate(checker, limits, read).into_iter();
        let mut verdict = |_: &ParsedCredential<'_>| validated.next().unwrap_or(Verdict::Stale);
        verdicts.extend(chunk.iter().map(|stated| stated.as_ref().map(&mut verdict)));
    }
    verdicts
}

/// Validates each credential by this node's present state.
fn validate<'a, 't: 'a>(
    checker: &Checker,
    limits: Limits,
    stated: impl Iterator<Item = &'a ParsedCredential<'t>> + Clone,
) -> Vec<Verdict<()>> {
    let view = checker.replica.consensus.view();
    let mut facts = Vec::with_capacity(stated.size_hint().1.unwrap_or_default());
    facts.extend(stated.clone().filter_map(ParsedCredential::facts));
    let of_facts = validate_facts_together(&facts, limits, view, &SystemClock);
    let mut of_facts = of_facts.into_iter();
    stated
        .map(|stated| match stated {
            ParsedCredential::Token(token) => checker.verdict_on(token, None, None).map(|_| ()),
            ParsedCredential::Facts(_) => of_facts.next().unwrap_or(Verdict::Stale),
            ParsedCredential::CopiedFacts(stated) => {
                validate_facts(&stated.facts(), limits, view, &SystemClock)
            }
        })
        .collect()
}

/// A parsed entry of a batch: a whole token, or unsigned facts about one.
#[expect(clippy::large_enum_variant, reason = "facts must need no allocation")]
enum ParsedCredential<'t> {
    Token(String),
    Facts(StatedFacts<InPlace<'t>>),
    /// Facts in an unusual encoding, such as one with unknown fields.
    CopiedFacts(Box<StatedFacts>),
}

impl<'t> ParsedCredential<'t> {
    /// Parses a credential. A token for an audience that the caller may not check, as far as this
    /// node knows, is refused for now and given to `set_aside`.
    fn read(
        checker: &Checker,
        caller: &Caller,
        encoded: &'t [u8],
        set_aside: impl FnOnce(String, Audience),
    ) -> Result<Self, Status> {
        if let Some(stated) = encoded_facts(encoded).and_then(StatedFacts::decode) {
            return Ok(Self::Facts(stated));
        }
        let credential =
            v1::Credential::decode(encoded).map_err(|error| parse::invalid("credential", error))?;
        match parse::required("credential", credential.credential)? {
            Credential::Token(token) => {
                let presented = checker.read_token(&token)?;
                let audience = &presented.claims().aud;
                if !checker.serves_audience(caller, audience) {
                    let (refused, audience) =
                        (checker.other_audience(caller, audience), audience.clone());
                    drop(presented);
                    set_aside(token, audience);
                    return Err(refused);
                }
                Ok(Self::Token(token))
            }
            Credential::Facts(facts) => {
                Ok(Self::CopiedFacts(Box::new(StatedFacts::parse(&facts)?)))
            }
        }
    }

    fn facts(&self) -> Option<Facts<'_, InPlace<'t>>> {
        match self {
            Self::Token(_) | Self::CopiedFacts(_) => None,
            Self::Facts(stated) => Some(stated.facts()),
        }
    }

    /// Replaces `Behind` by a final verdict. A revision or a signing key that is still unknown
    /// after a read lease renewal was never committed; without a renewal the verdict is `Stale`.
    fn resolve_behind(&self, verdict: &mut Verdict<()>, is_proved: bool) {
        if let Verdict::Behind(behind) = verdict {
            *verdict = if is_proved {
                Verdict::Refused(self.never_committed(*behind))
            } else {
                Verdict::Stale
            };
        }
    }

    fn never_committed(&self, behind: Behind) -> Reason {
        if matches!(self, Self::Token(_)) {
            alarm(behind);
        }
        behind.refused()
    }
}

fn batch_message(checker: &Checker, verdicts: Vec<Validated<'_>>) -> v1::CheckedBatch {
    let count = |is: fn(&Validated<'_>) -> bool| verdicts.iter().filter(|it| is(it)).count();
    count_checks(
        count(|validated| matches!(validated, Ok(Verdict::Valid(..)))),
        count(|validated| matches!(validated, Ok(Verdict::Refused(_)))),
    );
    let mut weakest: Option<Standing> = None;
    let results = verdicts.into_iter().map(|validated| {
        if let Ok(Verdict::Valid((), standing)) = &validated {
            weakest = Some(weaker(weakest, *standing));
        }
        result(validated)
    });
    let results = results.collect();
    let (revision, age_ms) = match weakest {
        Some(standing) => {
            let age_ms = u64::try_from(standing.age.as_millis()).unwrap_or(u64::MAX);
            (standing.revision, age_ms)
        }
        None => {
            let age_ms = checker.replica.age_ms().unwrap_or(u64::MAX);
            (checker.replica.consensus.view().revision(), age_ms)
        }
    };
    v1::CheckedBatch {
        results,
        consistency_token: checker.replica.token_for(revision),
        age_ms,
    }
}

/// Combines the freshness of two checks into the worse case: lower revision and greater age.
fn weaker(one: Option<Standing>, other: Standing) -> Standing {
    one.map_or(other, |one| Standing {
        revision: one.revision.min(other.revision),
        age: one.age.max(other.age),
    })
}

fn result(validated: Validated<'_>) -> v1::Checked {
    let refused = |status: &Status| v1::Checked {
        refusal: Some(refusal(status)),
        ..v1::Checked::default()
    };
    match validated {
        Ok(Verdict::Valid((), _)) => v1::Checked {
            in_force: true,
            ..v1::Checked::default()
        },
        Ok(Verdict::Refused(reason)) => v1::Checked {
            reason: reason.code().to_owned(),
            message: reason.to_string(),
            ..v1::Checked::default()
        },
        Err(status) => refused(status),
        // `Behind` was replaced before, and no other verdict means that the credential is valid.
        Ok(_) => refused(&stale()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use chancery_credential::Revision;

    #[test]
    fn a_batch_reports_the_staleness_of_its_oldest_check() {
        let standing = |revision, age_ms| Standing {
            revision: Revision(revision),
            age: Duration::from_millis(age_ms),
        };
        let weakest = weaker(Some(standing(7, 10)), standing(6, 30));
        assert_eq!(weakest, standing(6, 30));
        assert_eq!(weaker(Some(weakest), standing(8, 5)), standing(6, 30));
        assert_eq!(weaker(None, standing(8, 5)), standing(8, 5));
    }

    #[test]
    fn only_a_valid_verdict_is_reported_as_valid() {
        assert!(!result(Ok(Verdict::Stale)).in_force);
        let refusal = result(Ok(Verdict::Stale)).refusal;
        let reason = refusal.map(|refusal| refusal.reason);
        assert_eq!(reason.as_deref(), Some("STALE"));
        let unknown = Reason::RevisionUnknown(Revision(9));
        let refused = result(Ok(Verdict::Refused(unknown)));
        assert!(!refused.in_force && refused.refusal.is_none());
        assert!(!refused.reason.is_empty() && !refused.message.is_empty());
        let other = parse::invalid("credential.token", "no token");
        let refused = result(Err(&other));
        assert!(!refused.in_force && refused.reason.is_empty());
        let reason = refused.refusal.map(|refusal| refusal.reason);
        assert_eq!(reason.as_deref(), Some("INVALID_FIELD"));
    }
}
