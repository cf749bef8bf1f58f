//! A process that serves a workload agent's socket, and clients for its protocols.

use std::{
    collections::HashMap,
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command},
};

use prost::Message;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tonic::{Request, Status, client::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;

/// A running `chancery workload` or `chancery agent run` process, which is stopped on drop.
pub struct WorkloadAgent {
    process: Child,
    socket: PathBuf,
}

/// The SPIFFE Workload API's `JWTSVIDRequest`. When empty, it also serves as `X509SVIDRequest`.
#[derive(Message)]
struct SvidRequest {
    #[prost(string, repeated, tag = "1")]
    audience: Vec<String>,
    #[prost(string, tag = "2")]
    spiffe_id: String,
}

#[derive(Message)]
struct SvidResponse {
    #[prost(bytes = "vec", tag = "1")]
    svid: Vec<u8>,
}

#[derive(Message)]
struct CheckRequest {
    #[prost(message, required, tag = "1")]
    attributes: Attributes,
}

#[derive(Message)]
struct Attributes {
    #[prost(message, required, tag = "4")]
    request: ProxiedRequest,
    #[prost(map = "string, string", tag = "10")]
    context_extensions: HashMap<String, String>,
}

#[derive(Message)]
struct ProxiedRequest {
    #[prost(message, required, tag = "2")]
    http: HttpRequest,
}

#[derive(Message)]
struct HttpRequest {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(map = "string, string", tag = "3")]
    headers: HashMap<String, String>,
    #[prost(string, tag = "4")]
    path: String,
}

#[derive(Message)]
struct CheckResponse {
    #[prost(bytes = "vec", optional, tag = "3")]
    ok_response: Option<Vec<u8>>,
}

impl WorkloadAgent {
    /// Starts a command that will listen at `socket`.
    pub fn start(mut command: Command, socket: PathBuf) -> Self {
        let process = command.spawn().unwrap();
        Self { process, socket }
    }

    /// Sends a request, whose `headers` each end with CRLF. `None` while nobody listens.
    pub fn http(&self, request: &str, headers: &str, body: &str) -> Option<(u16, Value)> {
        let mut stream = UnixStream::connect(&self.socket).ok()?;
        let length = body.len();
        let sent = format!("{request} HTTP/1.0\r\ncontent-length: {length}\r\n{headers}\r\n{body}");
        stream.write_all(sent.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Some((status, serde_json::from_str(body).unwrap_or_default()))
    }

    /// Fetches an encoded JWT-SVID through the SPIFFE Workload API.
    pub async fn jwt_svid(&self, audience: &[&str], spiffe_id: &str) -> Result<Vec<u8>, Status> {
        let request = SvidRequest {
            audience: audience.iter().map(ToString::to_string).collect(),
            spiffe_id: spiffe_id.to_owned(),
        };
        let answer: SvidResponse = self
            .grpc("/SpiffeWorkloadAPI/FetchJWTSVID", request)
            .await?;
        Ok(answer.svid)
    }

    /// Fetches an encoded X.509-SVID through the SPIFFE Workload API.
    pub async fn x509_svid(&self) -> Result<Vec<u8>, Status> {
        let path = "/SpiffeWorkloadAPI/FetchX509SVID";
        let answer: SvidResponse = self.grpc(path, SvidRequest::default()).await?;
        Ok(answer.svid)
    }

    /// Whether ext_authz allows a request with this token on a route with these `context_extensions`.
    pub async fn allows(&self, token: &str, context_extensions: HashMap<String, String>) -> bool {
        let http = HttpRequest {
            method: "GET".to_owned(),
            headers: [("authorization".to_owned(), format!("Bearer {token}"))].into(),
            path: "/".to_owned(),
        };
        let attributes = Attributes {
            request: ProxiedRequest { http },
            context_extensions,
        };
        let path = "/envoy.service.auth.v3.Authorization/Check";
        let answer: CheckResponse = self.grpc(path, CheckRequest { attributes }).await.unwrap();
        answer.ok_response.is_some()
    }

    /// Calls a gRPC method on the socket, and returns its first response message.
    async fn grpc<T: Message + Default + 'static>(
        &self,
        path: &str,
        message: impl Message + 'static,
    ) -> Result<T, Status> {
        let endpoint = Endpoint::from_shared(format!("unix://{}", self.socket.display()));
        let mut client = Grpc::new(endpoint.unwrap().connect().await.unwrap());
        client.ready().await.unwrap();
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("workload.spiffe.io", "true".parse().unwrap());
        let call = client.server_streaming(request, path.parse().unwrap(), ProstCodec::default());
        Ok(call.await?.into_inner().message().await?.unwrap())
    }
}

impl Drop for WorkloadAgent {
    fn drop(&mut self) {
        // Unlike SIGKILL, this also ends the program of `agent run`.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}
