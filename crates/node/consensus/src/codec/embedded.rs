//! Encodes rows that embed a specification, such as an agent's. The specification and the row's
//! other fields are concatenated, which protobuf reads as one message.

use bytes::Bytes;
use prost::Message;

use super::Undecodable;

pub(super) fn join(spec: &impl Message, row: &impl Message) -> Bytes {
    let mut bytes = spec.encode_to_vec();
    bytes.extend_from_slice(&row.encode_to_vec());
    bytes.into()
}

/// Decodes the same bytes as a specification `S` and as a row `R`. Each ignores the other's fields.
pub(super) fn split<S, R>(bytes: Bytes) -> Result<(S, R), Undecodable>
where
    S: Message + Default,
    R: Message + Default,
{
    Ok((S::decode(bytes.clone())?, R::decode(bytes)?))
}
