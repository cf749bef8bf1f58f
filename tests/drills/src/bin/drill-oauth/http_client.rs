//! An HTTP/1.1 client that behaves like a common library: it keeps its connection until the server
//! closes it, and never repeats a request that it has sent.

use std::{error::Error, sync::Arc, time::Duration};

use axum::body::{Body, to_bytes};
use chancery_tests::tls;
use http::{Request, request::Builder};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

const TIMEOUT: Duration = Duration::from_secs(20);
pub const KEPT_CONNECTION_ENDED: &str = "a reused connection ended without a response";

type Failure = Box<dyn Error + Send + Sync>;
/// The status and the body. The status is 0 if there was no response, and the body then says why.
pub type Answer = (u16, String);

pub struct HttpClient {
    address: String,
    tls: Option<Arc<ClientConfig>>,
    connection: Option<SendRequest<Body>>,
}

impl HttpClient {
    pub fn new(address: &str, tls: Option<&Arc<ClientConfig>>) -> Self {
        Self {
            address: address.to_owned(),
            tls: tls.cloned(),
            connection: None,
        }
    }

    pub async fn get(&mut self, path: &str, token: Option<&str>) -> Answer {
        let mut request = Request::get(path);
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        self.send(request, String::new()).await
    }

    pub async fn post(&mut self, path: &str, form: String) -> Answer {
        let request =
            Request::post(path).header("content-type", "application/x-www-form-urlencoded");
        self.send(request, form).await
    }

    async fn send(&mut self, request: Builder, body: String) -> Answer {
        let request = request
            .header("host", &self.address)
            .body(Body::from(body))
            .unwrap();
        match tokio::time::timeout(TIMEOUT, self.exchange(request)).await {
            Ok(answer) => answer.unwrap_or_else(|error| (0, format!("{error:?}"))),
            Err(late) => (0, late.to_string()),
        }
    }

    async fn exchange(&mut self, mut request: Request<Body>) -> Result<Answer, Failure> {
        let (connection, response) = loop {
            let is_kept = self.connection.is_some();
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            if connection.ready().await.is_err() && is_kept {
                continue;
            }
            match connection.try_send_request(request).await {
                Ok(response) => break (connection, response),
                Err(mut error) => match error.take_message().filter(|_| is_kept) {
                    // The server had closed the idle connection before the request was sent, so
                    // retrying is safe.
                    Some(unsent) => request = unsent,
                    None if is_kept => return Err(KEPT_CONNECTION_ENDED.into()),
                    None => return Err(error.into_error().into()),
                },
            }
        };
        let status = response.status().as_u16();
        let body = to_bytes(Body::new(response.into_body()), usize::MAX).await?;
        self.connection = Some(connection);
        Ok((status, String::from_utf8(body.to_vec())?))
    }

    async fn connect(&mut self) -> Result<SendRequest<Body>, Failure> {
        let tcp = TcpStream::connect(&self.address).await?;
        tcp.set_nodelay(true)?;
        match self.tls.clone() {
            Some(config) => {
                speak(
                    TlsConnector::from(config)
                        .connect(tls::name(&self.address), tcp)
                        .await?,
                )
                .await
            }
            None => speak(tcp).await,
        }
    }
}

async fn speak(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Body>, Failure> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}
