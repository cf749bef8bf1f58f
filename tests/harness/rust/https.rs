//! HTTPS requests to a node, with or without a client certificate.
//!
//! Ordinary requests use reqwest. Incomplete, pipelined and benchmarked requests are written
//! directly to the TLS stream.

use std::{io, net::IpAddr, sync::Arc};

use chancery_client::Identity;
use reqwest::{ClientBuilder, RequestBuilder};
use rustls::ClientConfig;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::tls;

/// A complete HTTP response.
pub struct Answer {
    /// The HTTP status code.
    pub status: u16,
    /// The headers, one a line.
    pub headers: String,
    /// The body.
    pub body: String,
}

/// `GET path` at `api`.
pub async fn get(api: &str, root: &str, identity: Option<&Identity>, path: &str) -> Answer {
    let client = client(root, identity).build().unwrap();
    send(client.get(format!("https://{api}{path}"))).await
}

/// Posts a form to `path` at `api`.
pub async fn post(
    api: &str,
    root: &str,
    identity: Option<&Identity>,
    path: &str,
    form: &str,
) -> Answer {
    post_with(api, root, identity, (path, ""), form).await
}

/// Like [`post`], with further headers, each of which ends with CRLF.
pub async fn post_with(
    api: &str,
    root: &str,
    identity: Option<&Identity>,
    (path, headers): (&str, &str),
    form: &str,
) -> Answer {
    let mut request = form_request(client(root, identity), api, path, form);
    for header in headers.lines() {
        let (name, value) = header.split_once(':').unwrap();
        request = request.header(name, value.trim());
    }
    send(request).await
}

fn client(root: &str, identity: Option<&Identity>) -> ClientBuilder {
    let config = Arc::unwrap_or_clone(tls::config(root, identity, &[]));
    crate::http::client().tls_backend_preconfigured(config)
}

fn form_request(client: ClientBuilder, api: &str, path: &str, form: &str) -> RequestBuilder {
    let request = client.build().unwrap().post(format!("https://{api}{path}"));
    request
        .header("content-type", "application/x-www-form-urlencoded")
        .header("content-length", form.len())
        .body(form.to_owned())
}

async fn send(request: RequestBuilder) -> Answer {
    let response = request.send().await.unwrap();
    let headers: Vec<_> = response
        .headers()
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
        .collect();
    Answer {
        status: response.status().as_u16(),
        headers: headers.join("\r\n"),
        body: String::from_utf8(response.bytes().await.unwrap().into()).unwrap(),
    }
}

/// Sends POST headers that announce a body of `bytes`, but never sends the body. Returns the
/// response.
pub async fn begin_post(api: &str, root: &str, path: &str, bytes: usize) -> Answer {
    let request = format!(
        "POST {path} HTTP/1.0\r\nhost: {api}\r\ncontent-type: application/x-www-form-urlencoded\r\n\
         content-length: {bytes}\r\n\r\n"
    );
    exchange(api, root, None, &request).await
}

/// Posts many forms on one connection, without waiting for the responses in between. Returns their
/// status codes.
pub async fn post_all(
    api: &str,
    root: &str,
    identity: Option<&Identity>,
    path: &str,
    forms: &[String],
) -> Vec<u16> {
    let mut requests = String::new();
    for (number, form) in forms.iter().enumerate() {
        let last = number + 1 == forms.len();
        let connection = if last { "close" } else { "keep-alive" };
        requests += &format!(
            "POST {path} HTTP/1.1\r\nhost: {api}\r\nconnection: {connection}\r\n\
             content-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n\r\n{form}",
            form.len()
        );
    }
    let (mut answers, mut stream) = tokio::io::split(connect(api, root, identity).await);
    let mut read = String::new();
    let (written, _) = tokio::join!(
        stream.write_all(requests.as_bytes()),
        answers.read_to_string(&mut read)
    );
    written.unwrap();
    let codes = read.split("HTTP/1.1 ").skip(1);
    codes.map(|answer| answer[..3].parse().unwrap()).collect()
}

/// Streams a chunked POST body of `bytes`, or until the node closes the connection.
pub async fn post_chunked(api: &str, root: &str, path: &str, bytes: usize) {
    const CHUNK: usize = 64 << 10;
    let mut stream = connect(api, root, None).await;
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: {api}\r\ncontent-type: application/x-www-form-urlencoded\r\n\
         transfer-encoding: chunked\r\n\r\n"
    );
    let chunk = format!("{CHUNK:x}\r\n{}\r\n", "a".repeat(CHUNK));
    let mut sent = stream.write_all(head.as_bytes()).await;
    for _ in 0..bytes.div_ceil(CHUNK) {
        if sent.is_err() {
            return;
        }
        sent = stream.write_all(chunk.as_bytes()).await;
    }
}

/// An HTTP/1.1 keep-alive connection for sequential requests.
pub struct KeepAlive {
    host: String,
    stream: BufReader<TlsStream<TcpStream>>,
    /// Whether the last response said `Connection: close`.
    pub is_closing: bool,
}

impl KeepAlive {
    /// Connects to a node.
    pub async fn open(api: &str, root: &str, identity: Option<&Identity>) -> Self {
        let tls = tls::config(root, identity, &[]);
        Self::connect(api, api, tls).await.unwrap()
    }

    /// Connects to `address`, and expects a certificate for `host`, which has the form `name:port`.
    ///
    /// # Errors
    /// When the connection or the handshake fails.
    pub async fn connect(address: &str, host: &str, tls: Arc<ClientConfig>) -> io::Result<Self> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let stream = TlsConnector::from(tls)
            .connect(tls::name(host), tcp)
            .await?;
        Ok(Self {
            host: host.to_owned(),
            stream: BufReader::new(stream),
            is_closing: false,
        })
    }

    /// Posts a form. Returns the status and the body.
    ///
    /// # Panics
    /// When the response is not valid HTTP/1.1.
    pub async fn post(&mut self, path: &str, form: &str) -> (u16, String) {
        self.try_post((path, ""), form).await.unwrap()
    }

    /// Like [`Self::post`], with further headers, each of which ends with CRLF.
    ///
    /// # Errors
    /// When the connection ends before the response is complete.
    pub async fn try_post(
        &mut self,
        (path, headers): (&str, &str),
        form: &str,
    ) -> io::Result<(u16, String)> {
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: {}\r\ncontent-type: application/x-www-form-urlencoded\r\n\
             {headers}content-length: {}\r\n\r\n{form}",
            self.host,
            form.len()
        );
        self.stream.write_all(request.as_bytes()).await?;
        let (mut status, mut length) = (0, 0);
        loop {
            let mut line = String::new();
            if self.stream.read_line(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let line = line.trim_end().to_ascii_lowercase();
            if let Some(first) = line.strip_prefix("http/1.1 ") {
                status = first[..3].parse().unwrap();
            } else if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.parse().unwrap();
            } else if line == "connection: close" {
                self.is_closing = true;
            } else if line.is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await?;
        Ok((status, String::from_utf8(body).unwrap()))
    }
}

/// Like [`post`], with `from` as the connection's source address.
pub async fn post_from(
    from: IpAddr,
    api: &str,
    root: &str,
    identity: Option<&Identity>,
    (path, form): (&str, &str),
) -> Answer {
    let client = client(root, identity).local_address(from);
    send(form_request(client, api, path, form)).await
}

async fn connect(api: &str, root: &str, identity: Option<&Identity>) -> TlsStream<TcpStream> {
    let tcp = TcpStream::connect(api).await.unwrap();
    let connector = TlsConnector::from(tls::config(root, identity, &[]));
    connector.connect(tls::name(api), tcp).await.unwrap()
}

/// Sends a raw request. It must be HTTP/1.0, because the response is read until the connection
/// closes.
pub async fn exchange(api: &str, root: &str, identity: Option<&Identity>, request: &str) -> Answer {
    let mut stream = connect(api, root, identity).await;
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // This does not test whether the server closes TLS properly.
    let _ = stream.read_to_end(&mut answer).await;
    let answer = String::from_utf8(answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let (first, headers) = head.split_once("\r\n").unwrap();
    let status = first.split(' ').nth(1).unwrap().parse().unwrap();
    Answer {
        status,
        headers: headers.to_owned(),
        body: body.to_owned(),
    }
}
