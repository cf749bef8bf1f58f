//! A mock HTTPS server with a self-signed certificate.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use axum::{Router, serve::Listener};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::tls::{HTTP1, HTTP2, server_config};

/// A bound TLS listener that is not serving yet.
pub struct HttpsServer {
    /// `https://127.0.0.1:port`.
    pub url: String,
    /// The server's self-signed certificate, which clients must trust, in PEM.
    pub root: String,
    tcp: TcpListener,
    acceptor: TlsAcceptor,
}

impl HttpsServer {
    /// Binds a free loopback port, and generates a certificate for it.
    pub async fn bind() -> Self {
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (certificate, key) = crate::tls::loopback_certificate();
        let config = server_config(&certificate, &key, &[HTTP1, HTTP2]);
        Self {
            url: format!("https://{}", tcp.local_addr().unwrap()),
            root: certificate.pem(),
            tcp,
            acceptor: TlsAcceptor::from(config),
        }
    }

    /// Serves until the task is aborted.
    pub fn serve(self, router: Router) -> JoinHandle<()> {
        tokio::spawn(async move { axum::serve(self, router).await.unwrap() })
    }

    /// Terminates TLS for a server that has none, until the test's runtime ends. With `needs_h2`, a
    /// client has to negotiate HTTP/2 by ALPN, as gRPC servers require.
    pub fn forward_to(mut self, backend: SocketAddr, needs_h2: bool) {
        tokio::spawn(async move {
            loop {
                let (mut client, _) = self.accept().await;
                if needs_h2 && client.get_ref().1.alpn_protocol() != Some(b"h2") {
                    continue;
                }
                let mut server = TcpStream::connect(backend).await.unwrap();
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
    }
}

impl Listener for HttpsServer {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (tcp, from) = self.tcp.accept().await.unwrap();
            if let Ok(stream) = self.acceptor.accept(tcp).await {
                return (stream, from);
            }
        }
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.tcp.local_addr()
    }
}
