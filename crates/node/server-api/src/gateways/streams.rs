//! `AuthorizeStreams`: tells a gateway which of its open streams may continue.

use std::error::Error;

use chancery_credential::{Claims, Revision, Subject, UnverifiedToken};
use chancery_machine::SystemClock;
use chancery_server_listener::caller::{Caller, QuotaKey};
use chancery_server_minting::tokens::{StreamGrant, authorize_stream};
use chancery_wire::v1;
use tonic::Status;

use super::{Gateways, gateway_key};

impl Gateways {
    pub(super) async fn authorize(
        &self,
        caller: &Caller,
        request: &v1::AuthorizeStreamsRequest,
    ) -> Result<v1::AuthorizeStreamsResponse, Status> {
        let replica = &self.replica;
        replica.wait_for_min_revision(&request.min_revision).await?;
        gateway_key(replica, caller)?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let decide = |stream| {
            self.decide(stream)
                .unwrap_or_else(|why| v1::StreamAuthorization {
                    refusal: why.to_string(),
                    ..v1::StreamAuthorization::default()
                })
        };
        // As in a mint, the revision is read first, so a concurrent revocation is newer than it.
        let (authorizations, current) =
            replica.read(|| request.streams.iter().map(decide).collect())?;
        Ok(v1::AuthorizeStreamsResponse {
            consistency_token: replica.token_for(current.revision),
            authorizations,
        })
    }

    fn decide(&self, stream: &v1::OpenStream) -> Result<v1::StreamAuthorization, Box<dyn Error>> {
        let token = UnverifiedToken::parse(&stream.token)?;
        let (token, consensus) = (token.claims(), &self.replica.consensus);
        let view = consensus.view();
        let now_ms = SystemClock::wall_ms().max(view.time().saturating_mul(1_000));
        let granted = consensus
            .read_state(|state| authorize_stream(token, state, consensus.directory(), now_ms))?;
        let since = Revision(stream.valid_at_revision);
        for subject in subjects(token, stream, &granted)? {
            // Watermarks up to the garbage-collection horizon are dropped, so read the horizon
            // second.
            let may_be_revoked = view.watermark(&subject) > since || view.gc_horizon() > since;
            if may_be_revoked && !self.recent.only_grants_narrowed(&subject, since) {
                return Err(format!("the tokens of {subject} were revoked").into());
            }
        }
        Ok(v1::StreamAuthorization {
            valid_for_ms: granted.until_ms.saturating_sub(now_ms),
            refusal: String::new(),
            owners: added(&granted.owners, &token.own),
            grant_sets: added(&granted.sets, &token.set),
        })
    }
}

/// The agents, owners and grant sets, past and current, whose revocation ends the stream.
fn subjects(
    token: &Claims,
    stream: &v1::OpenStream,
    granted: &StreamGrant,
) -> Result<Vec<Subject>, Box<dyn Error>> {
    let mut subjects = vec![Subject::Everything, Subject::Agent(token.sub.clone())];
    subjects.extend(token.act.iter().cloned().map(Subject::Agent));
    let owners = token.own.iter().chain(&granted.owners);
    subjects.extend(owners.cloned().map(Subject::Owner));
    let sets = token.set.iter().chain(&granted.sets);
    subjects.extend(sets.cloned().map(Subject::GrantSet));
    for owner in &stream.owners {
        subjects.push(Subject::Owner(owner.parse()?));
    }
    for set in &stream.grant_sets {
        subjects.push(Subject::GrantSet(set.parse()?));
    }
    Ok(subjects)
}

fn added<T: PartialEq + ToString>(current: &[T], in_token: &[T]) -> Vec<String> {
    let added = current.iter().filter(|subject| !in_token.contains(subject));
    added.map(ToString::to_string).collect()
}
