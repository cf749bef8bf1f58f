//! Fuzz targets for the messages that are stored in the log and on disk, and sent between peers
//! (`chancery-fuzzing` says what a fuzz target is).
//!
//! An input that can be decoded is encoded again. The result must decode to the same value, and
//! encode to the same bytes. It may differ from the input, which may hold its fields in another
//! order, or fields of a newer build.

use std::fmt::Debug;

use bytes::Bytes;
use chancery_credential::NodeNumber;
use chancery_wire::peer as pb;
use prost::Message;

use crate::{
    codec::{self, Undecodable, peer},
    membership::ChangeRequest,
};

fn round_trips<T: PartialEq + Debug>(
    input: &[u8],
    read: impl Fn(Bytes) -> Result<T, Undecodable>,
    write: impl Fn(&T) -> Bytes,
) -> bool {
    let Ok(understood) = read(Bytes::copy_from_slice(input)) else {
        return false;
    };
    let written = write(&understood);
    let again = read(written.clone()).unwrap();
    assert_eq!(again, understood);
    assert_eq!(write(&again), written, "one value has one form");
    true
}

/// Checks that a peer message round-trips. Values are compared by their encoding.
fn message_round_trips<M: Message + Default + PartialEq, T, E: Debug>(
    input: &[u8],
    read: impl Fn(M) -> Result<T, E>,
    write: impl Fn(T) -> M,
) -> bool {
    let Ok(Ok(understood)) = M::decode(input).map(&read) else {
        return false;
    };
    let written = write(understood);
    let bytes = written.encode_to_vec();
    let again = M::decode(bytes.as_slice()).unwrap();
    assert!(again == written);
    assert!(write(read(again).unwrap()) == written);
    true
}

/// Checks that a command in the log round-trips.
pub fn stamped_command(input: &[u8]) -> bool {
    round_trips(input, codec::decode_stamped, codec::samples::encoded)
}

/// Checks that a command forwarded to the leader round-trips.
pub fn proposal(input: &[u8]) -> bool {
    round_trips(input, codec::decode_proposal, |(command, meta)| {
        codec::encode_proposal(command, meta)
    })
}

/// Checks that a command's outcome round-trips.
pub fn outcome(input: &[u8]) -> bool {
    round_trips(input, codec::decode_outcome, codec::encode_outcome)
}

/// Checks that a state row round-trips.
pub fn row(input: &[u8]) -> bool {
    round_trips(input, codec::decode_row, codec::encode_row)
}

/// Checks that a log entry round-trips.
pub fn entry(input: &[u8]) -> bool {
    round_trips(input, codec::decode_entry, codec::encode_entry)
}

/// Checks that a stored vote round-trips.
pub fn stored_vote(input: &[u8]) -> bool {
    round_trips(input, codec::decode_vote, codec::encode_vote)
}

/// Checks that a node's position for a migration is accepted only in its one spelling.
pub fn log_position(input: &[u8]) -> bool {
    let Ok(Ok(position)) = str::from_utf8(input).map(str::parse::<crate::LogPosition>) else {
        return false;
    };
    assert_eq!(position.to_string().as_bytes(), input);
    true
}

/// Checks that a stored log id round-trips.
pub fn stored_log_id(input: &[u8]) -> bool {
    round_trips(input, codec::decode_log_id, codec::encode_log_id)
}

/// Checks that the record of the last applied entry round-trips.
pub fn applied_record(input: &[u8]) -> bool {
    round_trips(input, codec::decode_applied, codec::encode_applied)
}

/// Checks that an audit log entry round-trips.
pub fn history_entry(input: &[u8]) -> bool {
    round_trips(
        input,
        codec::decode_history_entry,
        codec::encode_history_entry,
    )
}

/// Checks that the size record of an audit log partition round-trips.
pub fn history_amount(input: &[u8]) -> bool {
    round_trips(input, codec::decode_amount, |amount| {
        codec::encode_amount(*amount)
    })
}

/// Checks that a membership change request round-trips.
pub fn membership_change(input: &[u8]) -> bool {
    let from = pb::ChangeMembershipRequest::decode(input).map_or(0, |request| request.from);
    message_round_trips(
        input,
        |request| ChangeRequest::read(&request).ok_or("not known"),
        |asked| asked.request(NodeNumber(from)),
    )
}

/// Checks that an append request round-trips.
pub fn append(input: &[u8]) -> bool {
    let sent = pb::AppendRequest::decode(input).unwrap_or_default();
    message_round_trips(input, peer::read_append, |request| {
        peer::append(sent.from, request, sent.awaited)
    })
}

/// Checks that an append response round-trips.
pub fn appended(input: &[u8]) -> bool {
    message_round_trips(input, peer::read_appended, |result| peer::appended(&result))
}

/// Checks that a vote request round-trips.
pub fn vote_request(input: &[u8]) -> bool {
    let from = pb::VoteRequest::decode(input).map_or(0, |request| request.from);
    let read = |request| peer::read_vote_request(request, crate::raft::Vote::new_committed(1, 1));
    message_round_trips(input, read, |request| peer::vote_request(from, &request))
}

/// Checks that a vote response round-trips.
pub fn voted(input: &[u8]) -> bool {
    message_round_trips(input, peer::read_voted, |response| peer::voted(&response))
}

/// Checks that a leadership transfer request round-trips.
pub fn transfer(input: &[u8]) -> bool {
    let from = pb::TransferLeaderRequest::decode(input).map_or(0, |request| request.from);
    message_round_trips(input, peer::read_transfer, |request| {
        peer::transfer(from, &request)
    })
}

/// Checks that a leadership transfer response round-trips.
pub fn transferred(input: &[u8]) -> bool {
    message_round_trips(input, peer::read_transferred, |response| {
        peer::transferred(&response)
    })
}

/// Checks that a state digest message round-trips.
pub fn state_digest(input: &[u8]) -> bool {
    message_round_trips(
        input,
        |said: pb::StateDigest| peer::read_state_digest(&said),
        |(at, digest)| peer::state_digest(at, &digest),
    )
}

/// Checks that a snapshot header round-trips.
pub fn snapshot_header(input: &[u8]) -> bool {
    message_round_trips(input, peer::read_snapshot_header, |head| {
        peer::snapshot_header(&head)
    })
}

#[cfg(test)]
mod corpus;

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! {
        stamped_command,
        proposal,
        outcome,
        row,
        entry,
        stored_vote,
        log_position,
        stored_log_id,
        applied_record,
        history_entry,
        history_amount,
        membership_change,
        append,
        appended,
        vote_request,
        voted,
        transfer,
        transferred,
        state_digest,
        snapshot_header,
    }
}
