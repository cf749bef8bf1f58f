//! A TCP connection to a node that waits to join.
//!
//! The node sends a greeting and its request. The caller may then send an answer, to which the node
//! replies with an error message, or with an empty one. Each message has a 32-bit length prefix.
//!
//! The node speaks first, and the caller neither sends nor returns anything without the greeting. A
//! member that relays therefore cannot be used to talk to other servers on its network.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const GREETING: [u8; 17] = *b"chancery join v1\n";
const MAX_MESSAGE_BYTES: u32 = 60 << 10;
const TIMEOUT: Duration = Duration::from_secs(4);

/// Connects to a node that waits to join. Without an `answer`, returns the node's request message.
/// With one, delivers it and returns the node's reply, which is empty if the node accepted it.
///
/// # Errors
/// The node is unreachable, or something else listens at `address`.
pub async fn contact_joining_node(address: &str, answer: Option<&str>) -> io::Result<String> {
    let greet = |mut stream: TcpStream| async move {
        let mut greeting = [0; GREETING.len()];
        if stream.read_exact(&mut greeting).await.is_err() || greeting != GREETING {
            return Err(io::Error::other("another program listens at this address"));
        }
        Ok(stream)
    };
    let mut stream = chancery_dial::dial_once(address, TIMEOUT, greet).await?;
    with_timeout(async {
        let request = read_message(&mut stream).await?;
        let Some(answer) = answer else {
            return Ok(request);
        };
        write_message(&mut stream, answer).await?;
        read_message(&mut stream).await
    })
    .await
}

/// A joining node's side of a connection, on which the operator's answer has arrived.
#[derive(Debug)]
pub struct JoinConnection {
    stream: TcpStream,
    /// The answer message, not verified yet.
    pub answer: String,
}

impl JoinConnection {
    /// Sends the request message to a caller, and waits for an answer.
    ///
    /// # Errors
    /// The caller sent no answer, which is normal when it only fetches the request.
    pub async fn accept(mut stream: TcpStream, request: &str) -> io::Result<Self> {
        with_timeout(async {
            stream.write_all(&GREETING).await?;
            write_message(&mut stream, request).await?;
            let answer = read_message(&mut stream).await?;
            Ok(Self { stream, answer })
        })
        .await
    }

    /// Replies to the operator's answer with `error`, which is empty on success. Ignores I/O
    /// errors.
    pub async fn reply(mut self, error: &str) {
        drop(with_timeout(write_message(&mut self.stream, error)).await);
    }
}

async fn with_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "no response");
    tokio::time::timeout(TIMEOUT, work)
        .await
        .map_err(timed_out)?
}

async fn write_message(stream: &mut TcpStream, message: &str) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    let framed = [&length.to_be_bytes(), message.as_bytes()].concat();
    stream.write_all(&framed).await
}

async fn read_message(stream: &mut TcpStream) -> io::Result<String> {
    let length = stream.read_u32().await?;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::other("the message is too long"));
    }
    let mut message = vec![0; length as usize];
    stream.read_exact(&mut message).await?;
    String::from_utf8(message).map_err(io::Error::other)
}
