//! nginx as one process that keeps its connections and logs nothing.

use std::{fs, path::Path, process::Command};

use chancery_tests::gateway::Process;

/// Starts nginx in `home`, with `servers` in its `http` block, and a certificate and key in PEM.
/// Returns `None` if nginx is not installed.
#[must_use]
pub fn start(home: &Path, certificate: &str, key: &str, servers: &str) -> Option<Process> {
    fs::write(home.join("nginx.pem"), certificate).unwrap();
    fs::write(home.join("nginx.key"), key).unwrap();
    let directory = home.display();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path {directory}/nginx-{kind};"));
    let temporary = temporary.concat();
    let settings = format!(
        "daemon off; master_process off; pid {directory}/nginx.pid; error_log stderr;
        events {{ worker_connections 12000; }}
        http {{
            {temporary} access_log off; keepalive_requests 100000000; keepalive_timeout 1h;
            ssl_protocols TLSv1.3; ssl_certificate nginx.pem; ssl_certificate_key nginx.key;
            {servers}
        }}"
    );
    fs::write(home.join("nginx.conf"), settings).unwrap();
    // Prefer the nginx that `make setup NAME=interop` unpacks on machines without one. Otherwise
    // use the nginx on the `PATH`.
    let unpacked = std::env::current_exe().unwrap();
    let unpacked = unpacked.with_file_name("../interop/nginx/usr/sbin/nginx");
    let mut command = Command::new(match unpacked.exists() {
        true => &unpacked,
        false => Path::new("nginx"),
    });
    let started = (command.args(["-e", "stderr", "-c"]))
        .arg(home.join("nginx.conf"))
        .spawn();
    started.ok().map(Process)
}
