//! The request of `RevocationService.CheckStream`, as a node receives it.

use bytes::Bytes;

/// A [`CheckStreamRequest`](crate::v1::CheckStreamRequest) whose credentials are still encoded, so
/// that a node chooses when to decode each one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[prost(skip_debug)]
pub struct EncodedCheckStreamRequest {
    /// A number that the client chooses.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// Each is an encoded [`Credential`](crate::v1::Credential).
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub credentials: Vec<Bytes>,
    /// An optional consistency token.
    #[prost(string, tag = "3")]
    pub min_revision: String,
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::v1;

    #[test]
    fn every_field_of_the_request_is_kept() {
        let request = v1::CheckStreamRequest {
            sequence: 7,
            credentials: vec![v1::Credential {
                credential: Some(v1::credential::Credential::Token("token".to_owned())),
            }],
            min_revision: "revision".to_owned(),
        };
        let sent = request.encode_to_vec();
        let received = EncodedCheckStreamRequest::decode(sent.as_slice()).unwrap();
        assert_eq!(received.encode_to_vec(), sent);
    }
}
