//! Answers the commands that a peer forwards, once its key was checked.

use std::{sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_wire::peer::{self as pb, propose_response::Outcome};
use futures::{Stream, StreamExt as _, stream::FuturesUnordered};
use tokio::sync::mpsc;

use crate::{
    codec::{self, Undecodable},
    outcome::ProposeError,
    propose::{Forwarded, Proposer},
};

/// The longest that the leader works on a forwarded command. It is also the limit when the
/// forwarding node states none, although every node states the deadline of its call.
const FORWARDED_LIMIT: Duration = Duration::from_secs(30);
/// How long before the sender's deadline an answer is sent, so that it arrives in time.
const ANSWER_MARGIN: Duration = Duration::from_millis(50);

/// Appends one command of the node `from`.
pub(super) async fn answer(
    proposer: &Proposer,
    from: NodeNumber,
    request: pb::ProposeRequest,
) -> Result<pb::ProposeResponse, Undecodable> {
    let (command, meta) = codec::decode_proposal(request.proposal)?;
    let forwarded = Forwarded {
        from,
        command,
        meta,
        retried: request.retried,
        awaited: request.awaited,
    };
    let within = forwarded_limit(request.within_ms);
    let outcome = match proposer.accept(forwarded, within).await {
        Ok(outcome) => Outcome::Decided(codec::encode_outcome(&outcome)),
        Err(ProposeError::Unavailable { leader, .. }) => not_leader(leader),
        Err(ProposeError::Unknown(why)) => Outcome::Unknown(why),
        Err(ProposeError::NoRoom) if request.knows_no_room => Outcome::NoRoom(pb::NoRoom {}),
        Err(
            error @ (ProposeError::TooLarge { .. }
            | ProposeError::Refused(_)
            | ProposeError::NoRoom),
        ) => Outcome::Refused(error.to_string()),
        Err(ProposeError::Stopped) => not_leader(None),
    };
    Ok(pb::ProposeResponse {
        outcome: Some(outcome),
    })
}

/// Appends the commands of a group, and yields each answer as soon as it is known.
///
/// The work has a task of its own, which ends with the stream. A stream is polled only while its peer
/// reads, and a command that is not polled would keep its part of the budget from all others.
pub(super) fn answer_group(
    proposer: Arc<Proposer>,
    from: NodeNumber,
    commands: Vec<pb::ProposeRequest>,
) -> impl Stream<Item = pb::ProposeGroupResponse> {
    let (sender, mut responses) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let (proposer, sender) = (&proposer, &sender);
        let each = (0..).zip(commands).map(|(position, command)| async move {
            let response = answer(proposer, from, command).await;
            let response = Some(response.unwrap_or_else(|error| refused(error.to_string())));
            let _ = sender.send(pb::ProposeGroupResponse { position, response });
        });
        let all: FuturesUnordered<_> = each.collect();
        tokio::select! {
            biased;
            () = sender.closed() => {}
            () = all.collect::<()>() => {}
        }
    });
    futures::stream::poll_fn(move |cx| responses.poll_recv(cx))
}

/// The answer to a command that was not appended, and will not be if it is sent again.
pub(super) fn refused(why: String) -> pb::ProposeResponse {
    pb::ProposeResponse {
        outcome: Some(Outcome::Refused(why)),
    }
}

fn not_leader(leader: Option<NodeNumber>) -> Outcome {
    Outcome::NotLeader(pb::NotLeader {
        leader: leader.map_or(0, |number| number.0),
    })
}

/// How long a forwarded command may take here.
fn forwarded_limit(within_ms: u32) -> Duration {
    match within_ms {
        0 => FORWARDED_LIMIT,
        ms => Duration::from_millis(ms.into())
            .saturating_sub(ANSWER_MARGIN)
            .min(FORWARDED_LIMIT),
    }
}
