//! Programs that accept an agent by its certificate, or refuse it. Each gets a directory with the
//! certificate, its key, the workload root and the revocation lists.

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::Path,
    process::{Command, Output, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use chancery_testing::Process;
use chancery_tests::interop::{self, tool};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    client::WebPkiServerVerifier,
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime, pem::PemObject,
    },
    server::WebPkiClientVerifier,
};

type Connect = fn(&Path, Ipv4Addr) -> Result<(), String>;

/// The third-party TLS peers. Each gets an IP address on which nginx's port is free.
pub const PEERS: [(&str, Connect); 6] = [
    ("OpenSSL", openssl),
    ("Go's crypto/tls", |home, _| go(home, "server")),
    ("go-spiffe", |home, _| go(home, "client")),
    ("Java", java),
    ("rustls", by_rustls),
    ("nginx", nginx),
];

fn outcome(output: &Output) -> Result<(), String> {
    let said = [&*output.stdout, &*output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    output.status.success().then_some(()).ok_or(said)
}

pub fn openssl(home: &Path, _: Ipv4Addr) -> Result<(), String> {
    let output = Command::new("openssl")
        .args([
            "verify",
            "-x509_strict",
            "-purpose",
            "sslclient",
            "-crl_check_all",
        ])
        .args(["-CRLfile", "crl.pem", "-CAfile", "workload-root.pem"])
        .args(["-untrusted", "svid.pem", "svid.pem"])
        .current_dir(home)
        .output()
        .unwrap();
    outcome(&output)
}

/// Connects a Go client and server that both use the certificate. `reader` names the side that
/// checks CRLs.
fn go(home: &Path, reader: &str) -> Result<(), String> {
    let mut command = Command::new(tool("tls-peer"));
    let command = command.arg(home).arg(home.join("crl.pem")).arg(reader);
    let output = command.output();
    outcome(&output.unwrap())
}

fn java(home: &Path, _: Ipv4Addr) -> Result<(), String> {
    let mut command = Command::new("java");
    command.arg("-cp").arg(tool("java")).arg("TlsPeer");
    let output = command.arg(home).arg(home.join("crl.pem")).output();
    outcome(&output.unwrap())
}

fn certificates(file: &Path) -> Vec<CertificateDer<'static>> {
    let certificates = CertificateDer::pem_file_iter(file).unwrap();
    certificates.collect::<Result<_, _>>().unwrap()
}

fn roots(home: &Path) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&home.join("workload-root.pem")));
    Arc::new(roots)
}

fn by_rustls(home: &Path, _: Ipv4Addr) -> Result<(), String> {
    let lists = CertificateRevocationListDer::pem_file_iter(home.join("crl.pem")).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(home), provider)
        .with_crls(lists.map(Result::unwrap))
        .build()
        .unwrap();
    let chain = certificates(&home.join("svid.pem"));
    let verified = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
    verified.map(|_| ()).map_err(|error| error.to_string())
}

/// The agent calls nginx, which has the same certificate. Each side verifies the other.
fn nginx(home: &Path, address: Ipv4Addr) -> Result<(), String> {
    let listen = format!("{address}:8443");
    let directory = home.display();
    let configuration = format!(
        "daemon off; master_process off; pid {directory}/nginx.pid; error_log {directory}/nginx.log;
        events {{}}
        http {{
            access_log off;
            client_body_temp_path {directory}/body; proxy_temp_path {directory}/proxy;
            fastcgi_temp_path {directory}/fastcgi; uwsgi_temp_path {directory}/uwsgi;
            scgi_temp_path {directory}/scgi;
            server {{
                listen {listen} ssl;
                ssl_certificate {directory}/svid.pem;
                ssl_certificate_key {directory}/svid.key;
                ssl_client_certificate {directory}/workload-root.pem;
                ssl_crl {directory}/crl.pem;
                ssl_protocols TLSv1.3;
                ssl_verify_client on;
                ssl_verify_depth 2;
                location / {{ return 200 $ssl_client_verify; }}
            }}
        }}"
    );
    let file = home.join("nginx.conf");
    fs::write(&file, configuration).unwrap();
    let installed = interop::path("nginx/usr/sbin/nginx");
    let program = match installed.exists() {
        true => installed,
        false => "nginx".into(),
    };
    let mut command = Command::new(program);
    command.arg("-p").arg(home).arg("-c").arg(&file);
    let mut server = Process::start(command.stdin(Stdio::null()));
    let answer = get(home, &connect(&listen, &mut server));
    answer.and_then(|answer| match answer.starts_with("HTTP/1.1 200") {
        true => Ok(()),
        false => Err(answer),
    })
}

fn connect(listen: &str, server: &mut Process) -> TcpStream {
    let began = Instant::now();
    loop {
        if let Ok(connected) = TcpStream::connect(listen) {
            return connected;
        }
        let ended = server.0.try_wait().unwrap();
        assert!(ended.is_none(), "nginx ended: {ended:?}");
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "nginx never listened"
        );
        std::thread::yield_now();
    }
}

fn get(home: &Path, tcp: &TcpStream) -> Result<String, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(roots(home), provider.clone());
    let key = PrivateKeyDer::from_pem_file(home.join("svid.key")).unwrap();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_webpki_verifier(verifier.build().unwrap())
        .with_client_auth_cert(certificates(&home.join("svid.pem")), key)
        .unwrap();
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(session, tcp);
    let request = b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    stream
        .write_all(request)
        .map_err(|error| error.to_string())?;
    let mut answer = Vec::new();
    // nginx may close without a close_notify.
    let _ = stream.read_to_end(&mut answer);
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
