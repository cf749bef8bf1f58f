//! A gateway reaches its upstream servers through a real proxy, Tinyproxy.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, TcpStream},
    process::Command,
};

use chancery_testing::free_port;
use chancery_tests::{
    gateway::{Deployment, Process, SECRET},
    until::until,
};

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn a_gateway_uses_the_proxy_in_its_environment() {
    let mut deployment = Deployment::start(&["--allow-network=127.0.0.0/8"]).await;
    let (home, port) = (deployment.cluster.path(), free_port());
    let settings = format!("Listen 127.0.0.1\nPort {port}\nBasicAuth test known\n");
    fs::write(home.join("proxy.conf"), settings).unwrap();
    let mut command = Command::new("tinyproxy");
    command.args(["-d", "-c", "proxy.conf"]).current_dir(&home);
    command.stdout(File::create(home.join("proxy.log")).unwrap());
    let _proxy = Process(command.spawn().unwrap());
    until("the proxy listened", || async {
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()
    })
    .await;

    let host = format!("localhost:{}", deployment.upstream.address.port());
    let options = ["--host", &host, "--header=Authorization: Bearer {}"];
    deployment.add_connection("local", SECRET, &options).await;
    let agent = deployment.agent("a", &["connection:local GET /"]).await;
    let log = || fs::read_to_string(home.join("proxy.log")).unwrap();
    let tunnels = || log().matches(&format!("CONNECT {host} ")).count();

    for (password, no_proxy, status, expected_tunnels) in [
        ("known", "localhost", 200, 0),
        ("known", "", 200, 1),
        ("wrong-password", "", 502, 2),
    ] {
        let (flags, gateway) = (deployment.flags(), &mut deployment.gateways[0]);
        let url = format!("http://test:{password}@127.0.0.1:{port}");
        gateway.environment = vec![("HTTPS_PROXY", url.into()), ("NO_PROXY", no_proxy.into())];
        assert_eq!(gateway.stop().await, Some(0));
        gateway.start(&flags).await;
        let caller = deployment.caller(0, &agent, "local").await;
        let answer = caller
            .with_prefix(&format!("/local/{host}"))
            .get("/echo")
            .await;
        assert_eq!(answer.status, status, "{answer:?}");
        assert!(!answer.body.contains(password), "{answer:?}");
        assert_eq!(tunnels(), expected_tunnels, "{}", log());
    }
    let requests = deployment.upstream.requests();
    assert_eq!(requests.len(), 2);
    for request in requests {
        assert_eq!(request.headers["authorization"], format!("Bearer {SECRET}"));
        assert!(!request.headers.contains_key("proxy-authorization"));
    }
    assert!(!log().contains(SECRET));
    assert!(!deployment.gateways[0].log().contains("wrong-password"));
}
