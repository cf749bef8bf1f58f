//! A minimal HTTP/1.1 client that sends requests as raw text.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{Node, call, soon};

/// One connection without a client certificate.
pub struct Http1(BufReader<TlsStream<TcpStream>>);

impl Http1 {
    pub async fn connect(node: &Node) -> Self {
        Self::over(TcpStream::connect(node.address).await.unwrap()).await
    }

    pub async fn over(tcp: TcpStream) -> Self {
        let connector = TlsConnector::from(call::client_config(None, b"http/1.1"));
        let tls = connector.connect("localhost".try_into().unwrap(), tcp);
        Self(BufReader::new(soon("a handshake", tls).await.unwrap()))
    }

    pub async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    /// Sends a `GET`, and returns the head of the response.
    pub async fn get(&mut self, path: &str) -> String {
        self.send(&format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n"))
            .await;
        self.head().await
    }

    /// Reads the head of a response, and leaves its body unread.
    pub async fn head(&mut self) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = soon("a response", self.0.read_line(&mut head)).await;
            assert_ne!(read.unwrap(), 0, "the connection was closed");
        }
        head
    }

    /// Waits until the server has closed the connection.
    pub async fn closed(&mut self) {
        drop(soon("the end", self.0.read_to_end(&mut Vec::new())).await);
    }
}
