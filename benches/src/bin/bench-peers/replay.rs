//! An HTTP/2 client that repeats one request, for much less CPU time than a gRPC client.
//! That leaves most of a shared machine to the server.
//!
//! It sends the headers that tonic sends, and indexes the same ones (RFC 7541), but does not apply
//! Huffman coding to the path. It decodes no response headers.

use std::sync::Arc;

use rustls::ClientConfig;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

// Frame types and flags of RFC 9113.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// A request in its wire format.
pub struct Request {
    first_headers: Vec<u8>,
    later_headers: Vec<u8>,
    body: Vec<u8>,
}

impl Request {
    /// Encodes a gRPC call that expects a token or, without `message`, a POST that expects 204.
    pub fn new(authority: &str, path: &str, message: Option<Vec<u8>>) -> Self {
        let text = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
        // POST, https, and a path that is not indexed.
        let start = [vec![0x83, 0x87, 0x04], text(path)].concat();
        let indexed = [
            (":authority", authority),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
            ("user-agent", "tonic/0.14"),
        ];
        let indexed = indexed.map(|(name, value)| [vec![0x40], text(name), text(value)].concat());
        let body = message.map(|message| {
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            [&[0][..], &length, &message].concat()
        });
        Self {
            first_headers: [start.clone(), indexed.concat()].concat(),
            later_headers: [start, vec![0xc1, 0xc0, 0xbf, 0xbe]].concat(),
            body: body.unwrap_or_default(),
        }
    }

    fn is_answered_by(&self, kind: u8, payload: &[u8]) -> bool {
        match self.body.is_empty() {
            true => kind == HEADERS && payload.first() == Some(&0x89),
            false => kind == DATA && payload.windows(3).any(|window| window == b"eyJ"),
        }
    }
}

/// An HTTP/2 connection with at most one call in flight. It answers pings only during a call.
pub struct Connection {
    tls: TlsStream<TcpStream>,
    stream: u32,
    unsent: Vec<u8>,
}

impl Connection {
    pub async fn open(address: &str, tls: Arc<ClientConfig>) -> Box<Self> {
        let tcp = TcpStream::connect(address).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        let tls = TlsConnector::from(tls).connect(chancery_tests::tls::name(address), tcp);
        let mut connection = Box::new(Self {
            tls: tls.await.unwrap(),
            stream: 1,
            unsent: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        });
        connection.queue(SETTINGS, 0, 0, &[]);
        connection.queue(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
        connection
    }

    /// Sends the request, and returns whether the expected response arrived.
    pub async fn call(&mut self, request: &Request) -> bool {
        let stream = self.stream;
        self.stream += 2;
        let headers = match stream {
            1 => &request.first_headers,
            _ => &request.later_headers,
        };
        if request.body.is_empty() {
            self.queue(HEADERS, END_HEADERS | END_STREAM, stream, headers);
        } else {
            self.queue(HEADERS, END_HEADERS, stream, headers);
            self.queue(DATA, 0, stream, &request.body);
            self.queue(DATA, END_STREAM, stream, &[]);
        }
        let (mut head, mut payload, mut has_succeeded) = ([0; 9], Vec::new(), false);
        loop {
            self.flush().await;
            self.tls.read_exact(&mut head).await.unwrap();
            let [_, high, low, kind, flags, ..] = head;
            payload.resize(u16::from_be_bytes([high, low]).into(), 0);
            self.tls.read_exact(&mut payload).await.unwrap();
            has_succeeded |= request.is_answered_by(kind, &payload);
            match kind {
                SETTINGS if flags & ACK == 0 => self.queue(SETTINGS, ACK, 0, &[]),
                PING => self.queue(PING, ACK, 0, &payload),
                RST_STREAM | GOAWAY => panic!("the server ended the call with frame type {kind}"),
                DATA | HEADERS if flags & END_STREAM != 0 => return has_succeeded,
                _ => {}
            }
        }
    }

    fn queue(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let [high, low] = u16::try_from(payload.len()).unwrap().to_be_bytes();
        self.unsent.extend([0, high, low, kind, flags]);
        self.unsent.extend(stream.to_be_bytes());
        self.unsent.extend(payload);
    }

    async fn flush(&mut self) {
        if !self.unsent.is_empty() {
            self.tls.write_all(&self.unsent).await.unwrap();
            self.tls.flush().await.unwrap();
            self.unsent.clear();
        }
    }
}
