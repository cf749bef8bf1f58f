//! A unary RPC on encoded messages. Nothing here is generic, so the retry loop and tonic's client
//! are compiled once for all RPCs.

use futures::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::{
    DecodeError,
    bytes::{Buf, BufMut, Bytes},
};
use tonic::{
    Request, Response, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::{call::Idempotence, client::Client, error::Error};

/// Calls the RPC at `path` with failover and retries, and passes the response to `accept`. A
/// response that cannot be decoded counts as a failed attempt.
pub(super) fn send<'a>(
    client: &'a Client,
    idempotence: Idempotence,
    path: &'static str,
    request: &'a Bytes,
    accept: &'a (dyn Fn(Bytes) -> Result<(), DecodeError> + Sync),
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(client.call(idempotence, move |attempt| async move {
        let mut grpc = Grpc::new(attempt);
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
        let (request, path) = (
            Request::new(request.clone()),
            PathAndQuery::from_static(path),
        );
        let response = grpc.unary(request, path, Verbatim).await?;
        accept(response.into_inner()).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(()))
    }))
}

/// The codec that passes bytes through.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
