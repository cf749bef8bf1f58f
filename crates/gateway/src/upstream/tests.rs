use bytes::Bytes;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

/// An HTTP/2 frame (RFC 9113 §4.1).
pub(crate) fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let header = [0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream];
    [&header[..], payload].concat()
}

/// The outcome of a request to an HTTP/2 server that sends these frames and closes.
pub(crate) async fn answered(frames: &[u8]) -> hyper::Result<Response<Incoming>> {
    let (near, mut far) = tokio::io::duplex(4_096);
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(near)).await?;
    tokio::spawn(connection);
    let request = Request::post("https://api.test/").body(RequestBody::Buffered(Bytes::new()));
    let response = sender.send_request(request.unwrap());
    far.read_exact(&mut [0; 24]).await.unwrap();
    let mut header = [0; 9];
    while header[3] != HEADERS {
        far.read_exact(&mut header).await.unwrap();
        far.read_exact(&mut vec![0; header[2].into()])
            .await
            .unwrap();
    }
    far.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    far.write_all(frames).await.unwrap();
    far.shutdown().await.unwrap();
    response.await
}

#[tokio::test]
async fn only_a_request_that_the_server_did_not_process_counts_as_declined() {
    for (frame, expected) in [
        (frame(GOAWAY, 0, 0, &[0, 0, 0, 0, 0, 0, 0, 0]), true),
        (frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]), false),
        (frame(RST_STREAM, 0, 1, &[0, 0, 0, 7]), true),
        (frame(RST_STREAM, 0, 1, &[0, 0, 0, 0]), false),
    ] {
        let cause = chancery_outbound::causes(&answered(&frame).await.unwrap_err());
        assert_eq!(is_declined(&cause), expected, "{frame:?}: {cause}");
    }
}
