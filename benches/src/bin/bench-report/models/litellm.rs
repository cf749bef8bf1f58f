//! LiteLLM's proxy with one worker, TLS, a key and a budget. It runs without its database: a function
//! stands in for the key table, and spending is kept in memory, which probably makes it faster.

use std::{
    env, fs,
    net::{Ipv4Addr, SocketAddr},
    process::{Command, Stdio},
    time::Duration,
};

use chancery_testing::free_port;
use chancery_tests::gateway::{Deployment, Process, SECRET};
use tokio::net::TcpStream;

use super::mock::MODEL;

/// A key whose budget is not reached, and one whose budget lasts for three calls.
pub const KEY: &str = "sk-large";
pub const SMALL_KEY: &str = "sk-small";

/// Returns `None`, and says why, if LiteLLM is not on the `PATH` or could reach other machines.
pub async fn start(deployment: &Deployment) -> Option<(Process, SocketAddr)> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&path).map(|it| it.join("litellm"));
    let Some(program) = candidates.find(|it| it.is_file()) else {
        println!("  LiteLLM is skipped: `litellm` is not on the PATH");
        return None;
    };
    if fs::read_to_string("/proc/net/route")
        .unwrap()
        .lines()
        .count()
        > 1
    {
        println!(
            "  LiteLLM is skipped: run the benchmark in a network namespace with only loopback"
        );
        return None;
    }
    let (home, upstream) = (
        deployment.cluster.path().join("litellm"),
        &deployment.upstream,
    );
    let settings = format!(
        "model_list:
  - model_name: {MODEL}
    litellm_params: {{model: openai/{MODEL}, api_base: 'https://{}/v1', api_key: {SECRET}}}
general_settings:
  master_key: sk-made-up-master-0123456789abcdef
  forward_client_headers_to_llm_api: true
  custom_auth: keys.check
  custom_auth_run_common_checks: true
litellm_settings:
  enable_post_custom_auth_checks: true
  num_retries: 0
  telemetry: false
",
        upstream.address
    );
    let keys = format!(
        "import hashlib
from fastapi import HTTPException, Request
from litellm.proxy._types import UserAPIKeyAuth

DOLLARS = {{'{KEY}': 1_000_000.0, '{SMALL_KEY}': 0.01}}

async def check(request: Request, api_key: str) -> UserAPIKeyAuth:
    if api_key not in DOLLARS:
        raise HTTPException(401, 'unknown key')
    token = hashlib.sha256(api_key.encode()).hexdigest()
    return UserAPIKeyAuth(api_key=token, token=token, models=['{MODEL}'], max_budget=DOLLARS[api_key])
"
    );
    fs::create_dir(&home).unwrap();
    for (name, text) in [
        ("litellm.yaml", &settings),
        ("keys.py", &keys),
        ("ca.pem", &upstream.root),
        ("server.pem", &upstream.certificate),
        ("server.key", &upstream.key),
    ] {
        fs::write(home.join(name), text).unwrap();
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let arguments = format!(
        "--config litellm.yaml --host {} --port {} --num_workers 1 --keepalive_timeout 3600 \
         --ssl_certfile_path server.pem --ssl_keyfile_path server.key",
        address.ip(),
        address.port()
    );
    let mut command = Command::new(program);
    command
        .args(arguments.split(' '))
        .current_dir(&home)
        .stdin(Stdio::null())
        .env_clear()
        .env("HOME", &home)
        .env("SSL_CERT_FILE", home.join("ca.pem"))
        .envs([
            ("DO_NOT_TRACK", "1"),
            ("LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS", "True"),
            ("LITELLM_LOCAL_BLOG_POSTS", "True"),
            ("LITELLM_LOCAL_MODEL_COST_MAP", "True"),
            ("LITELLM_LOG", "ERROR"),
            ("LITELLM_MODE", "PRODUCTION"),
        ]);
    let log = home.join("litellm.log");
    let mut process = Process::start_logged(&mut command, &log).unwrap();
    while TcpStream::connect(address).await.is_err() {
        let exit = process.0.try_wait().unwrap();
        assert_eq!(exit, None, "{}", fs::read_to_string(&log).unwrap());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Some((process, address))
}
