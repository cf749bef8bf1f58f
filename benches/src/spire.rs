//! SPIRE's server on this machine: a comparison for signing tokens.

use std::{
    fs,
    process::{Command, Stdio},
    sync::Arc,
};

use chancery_testing::Process;
use chancery_tests::{agent::AUDIENCE, tls::HTTP2, until::until};
use futures::stream;
use http::uri::PathAndQuery;
use rcgen::{CertificateParams, KeyPair};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{
        WebPkiSupportedAlgorithms, aws_lc_rs::default_provider, verify_tls12_signature,
        verify_tls13_signature,
    },
    pki_types::{
        CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime, pem::PemObject,
    },
    server::ParsedCertificate,
};
use serde_json::Value;
use tempfile::TempDir;
use tonic::{Status, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

use crate::{
    closed_loop::CONNECTIONS,
    foreign::{call, connect},
};

const PROGRAM: &str = "spire-server";
const HOST: &str = "127.7.7.10";
const PORT: &str = "8081";
const TRUST_DOMAIN: &str = "bench.example";
/// The registration entry of the workload for which the agent has tokens signed.
const ENTRY: &str = "billing";

/// A server with one attested agent. Stopped when this is dropped.
pub struct Spire {
    server: Process,
    home: TempDir,
}

impl Spire {
    /// Starts a single server with the documented set-up (`SQLite`, keys on disk), but without its
    /// limit of 500 signatures per second. Returns `None` if SPIRE is not installed.
    #[must_use]
    pub fn start() -> Option<Self> {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().display();
        let settings = format!(
            r#"
server {{
    bind_address = "{HOST}"
    bind_port = "{PORT}"
    socket_path = "{path}/api.sock"
    trust_domain = "{TRUST_DOMAIN}"
    data_dir = "{path}"
    ratelimit {{ signing = false }}
}}
plugins {{
    DataStore "sql" {{
        plugin_data {{
            database_type = "sqlite3"
            connection_string = "{path}/datastore.sqlite3"
        }}
    }}
    KeyManager "disk" {{ plugin_data {{ keys_path = "{path}/keys.json" }} }}
    NodeAttestor "join_token" {{ plugin_data {{}} }}
}}
"#
        );
        let file = home.path().join("server.conf");
        fs::write(&file, settings).unwrap();
        let server = Command::new(PROGRAM)
            .args(["run", "-config"])
            .arg(file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Process)
            .ok()?;
        Some(Self { server, home })
    }

    /// The server's process ID.
    #[must_use]
    pub fn process(&self) -> u32 {
        self.server.id()
    }

    /// Registers a workload, attests a SPIRE agent for it, and returns that agent's connections.
    ///
    /// # Panics
    /// When the server refuses the agent.
    pub async fn connections(&self) -> Vec<Channel> {
        let root = until("SPIRE's server answered", || async {
            self.ask(&["bundle", "show"])
        })
        .await;
        let generated = self.ask(&["token", "generate", "-output", "json"]);
        let generated: Value = serde_json::from_str(&generated.unwrap()).unwrap();
        let token = generated["value"].as_str().unwrap();
        let agent = format!("spiffe://{TRUST_DOMAIN}/spire/agent/join_token/{token}");
        let workload = format!("spiffe://{TRUST_DOMAIN}/{ENTRY}");
        let entry = ["entry", "create", "-entryID", ENTRY, "-parentID", &agent];
        let what = ["-spiffeID", &workload, "-selector", "unix:uid:1000"];
        let tokens = ["-jwtSVIDTTL", "300", "-jwtSVIDIncludeJTI"];
        let create = |tokens| self.ask(&[&entry[..], &what, tokens].concat());
        // Older releases leave the token without an id.
        create(&tokens).or_else(|| create(&tokens[..2])).unwrap();

        let identity = attest(&root, token).await;
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(connected(&root, Some(&identity)).await);
        }
        // The server reads its entries every five seconds.
        until("SPIRE's server knew the entry", || async {
            new_token(&connections[0]).await.ok()
        })
        .await;
        connections
    }

    /// Runs a `spire-server` subcommand, and returns its output, or `None` if it fails.
    fn ask(&self, command: &[&str]) -> Option<String> {
        // A command has two words; its options follow.
        let (name, options) = command.split_at(2);
        let asked = Command::new(PROGRAM)
            .args(name)
            .arg("-socketPath")
            .arg(self.home.path().join("api.sock"))
            .args(options)
            .output()
            .ok()?;
        let printed = String::from_utf8(asked.stdout).ok()?;
        asked.status.success().then_some(printed)
    }
}

/// Requests a JWT-SVID for the workload.
///
/// # Panics
/// When the server refuses.
pub async fn mint(agent: Channel) {
    let answer = new_token(&agent).await.unwrap();
    assert!(answer.svid.is_some_and(|svid| !svid.token.is_empty()));
}

async fn new_token(agent: &Channel) -> Result<NewJwtSvidAnswer, Status> {
    let request = NewJwtSvid {
        entry_id: ENTRY.to_owned(),
        audience: vec![AUDIENCE.to_owned()],
    };
    call(agent, "/spire.api.server.svid.v1.SVID/NewJWTSVID", request).await
}

/// The agent's certificate and its key.
type Svid = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Attests a SPIRE agent with the join token, and returns its certificate chain and new key.
async fn attest(root: &str, token: &str) -> Svid {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = CertificateParams::default().serialize_request(&key);
    let attest = Attest {
        params: Some(Params {
            data: Some(AttestationData {
                kind: "join_token".to_owned(),
                payload: token.as_bytes().to_vec(),
            }),
            params: Some(SvidParams {
                csr: request.unwrap().der().to_vec(),
            }),
        }),
    };
    let mut client = Grpc::new(connected(root, None).await);
    client.ready().await.unwrap();
    let path = PathAndQuery::from_static("/spire.api.server.agent.v1.Agent/AttestAgent");
    let codec = ProstCodec::<Attest, Attested>::default();
    let request = tonic::Request::new(stream::iter([attest]));
    let answers = client.streaming(request, path, codec).await.unwrap();
    let answer = answers.into_inner().message().await.unwrap().unwrap();
    let chain = answer.result.unwrap().svid.unwrap().cert_chain;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    (chain.into_iter().map(Into::into).collect(), key.into())
}

async fn connected(root: &str, agent: Option<&Svid>) -> Channel {
    let provider = Arc::new(default_provider());
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(root.as_bytes()).unwrap();
    roots.add(root).unwrap();
    let verifier = Arc::new(OfTrustDomain {
        roots,
        algorithms: provider.signature_verification_algorithms,
    });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match agent {
        None => config.with_no_client_auth(),
        Some((chain, key)) => config
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .unwrap(),
    };
    config.alpn_protocols = vec![HTTP2.to_vec()];
    let address = format!("{HOST}:{PORT}");
    connect(&address, Arc::new(config)).await.unwrap()
}

/// Accepts any server certificate from the trust domain's CA. SPIRE's certificate names no address,
/// and it is the only server here.
#[derive(Debug)]
struct OfTrustDomain {
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for OfTrustDomain {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (shown, algorithms) = (ParsedCertificate::try_from(shown)?, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(
            &shown,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, shown, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, shown, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The needed fields of `spire.api.server.agent.v1.AttestAgentRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct Attest {
    #[prost(message, optional, tag = "1")]
    params: Option<Params>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Params {
    #[prost(message, optional, tag = "1")]
    data: Option<AttestationData>,
    #[prost(message, optional, tag = "2")]
    params: Option<SvidParams>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AttestationData {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(bytes = "vec", tag = "2")]
    payload: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SvidParams {
    #[prost(bytes = "vec", tag = "1")]
    csr: Vec<u8>,
}

/// The needed fields of `AttestAgentResponse`.
#[derive(Clone, PartialEq, prost::Message)]
struct Attested {
    #[prost(message, optional, tag = "1")]
    result: Option<AttestedAgent>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AttestedAgent {
    #[prost(message, optional, tag = "1")]
    svid: Option<X509Svid>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct X509Svid {
    #[prost(bytes = "vec", repeated, tag = "1")]
    cert_chain: Vec<Vec<u8>>,
}

/// `spire.api.server.svid.v1.NewJWTSVIDRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct NewJwtSvid {
    #[prost(string, tag = "1")]
    entry_id: String,
    #[prost(string, repeated, tag = "2")]
    audience: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NewJwtSvidAnswer {
    #[prost(message, optional, tag = "1")]
    svid: Option<JwtSvid>,
}

/// The needed field of `spire.api.types.JWTSVID`.
#[derive(Clone, PartialEq, prost::Message)]
struct JwtSvid {
    #[prost(string, tag = "1")]
    token: String,
}
