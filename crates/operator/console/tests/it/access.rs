//! The console's access control, tested without a running cluster.

use std::{
    future::pending,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
};

use chancery_client::{Client, Config, Identity, RetryPolicy};
use chancery_console::{Console, own_address};

struct Answer {
    status: u16,
    head: String,
    body: String,
}

/// Starts a console on a random loopback address, without a cluster. Returns it and its address.
async fn started() -> (Console, SocketAddr) {
    let nobody = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = nobody.local_addr().unwrap().to_string();
    drop(nobody);
    let client = Client::new(Config {
        endpoints: vec![node.clone()],
        root: Identity::generate().unwrap().certificate_pem(),
        identity: None,
        retry: RetryPolicy::default(),
    });
    let client = client.unwrap();
    let listener = tokio::net::TcpListener::bind(own_address().unwrap())
        .await
        .unwrap();
    let at = listener.local_addr().unwrap();
    let console = Console::new(
        client.clone(),
        vec![(node, client)],
        String::new(),
        at,
        Box::new(|| Box::pin(async { Ok(()) })),
    );
    tokio::spawn(console.clone().serve(listener, pending()));
    (console, at)
}

/// Sends a request as a browser does, with more headers.
async fn ask(at: SocketAddr, request: &str, headers: &[(&str, &str)]) -> Answer {
    let mut text = format!("{request} HTTP/1.1\r\nConnection: close\r\nContent-Length: 0\r\n");
    if !headers.iter().any(|(name, _)| *name == "Host") {
        text.push_str(&format!("Host: {at}\r\n"));
    }
    text.extend(
        headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n")),
    );
    text.push_str("\r\n");
    let answered = tokio::task::spawn_blocking(move || {
        let mut stream = TcpStream::connect(at).unwrap();
        stream.write_all(text.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    });
    let answer = answered.await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    Answer {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        head: head.to_owned(),
        body: body.to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_browser_with_the_link_gets_pages_and_only_from_the_console_itself() {
    let (console, at) = started().await;
    let link = console.link().unwrap();
    let path = link.strip_prefix(&format!("http://{at}")).unwrap();
    assert_eq!(ask(at, "GET /", &[]).await.status, 401);
    assert_eq!(ask(at, "GET /open?key=guess", &[]).await.status, 401);

    let opened = ask(at, &format!("GET {path}"), &[]).await;
    assert_eq!(opened.status, 200);
    let cookie = opened
        .head
        .lines()
        .find_map(|line| line.strip_prefix("set-cookie: "))
        .unwrap();
    assert!(
        cookie.ends_with("; Path=/; HttpOnly; SameSite=Strict"),
        "{cookie}"
    );
    let cookie = ("Cookie", cookie.split_once(';').unwrap().0);
    assert_eq!(
        ask(at, &format!("GET {path}"), &[]).await.status,
        401,
        "it counts once"
    );

    let page = ask(at, "GET /nothing", &[cookie]).await;
    assert_eq!(page.status, 404);
    assert!(page.body.contains("No node answers."), "{}", page.body);
    assert!(
        page.head
            .contains("content-security-policy: default-src 'none'; script-src 'self'")
    );

    // DNS rebinding and cross-site form submissions.
    let own = format!("http://{at}");
    let port = at.port();
    let elsewhere = format!("evil.example:{port}");
    for (request, headers, status) in [
        (
            "GET /nothing",
            vec![cookie, ("Host", elsewhere.as_str())],
            421,
        ),
        (
            "GET /nothing",
            vec![cookie, ("Origin", "http://evil.example")],
            403,
        ),
        (
            "POST /order",
            vec![cookie, ("Origin", "http://evil.example")],
            403,
        ),
        ("POST /order", vec![cookie, ("Origin", "null")], 403),
        ("POST /order", vec![cookie], 403),
        ("POST /order", vec![("Origin", own.as_str())], 401),
        // A same-origin form passes the access check, but names no action.
        ("POST /order", vec![cookie, ("Origin", own.as_str())], 404),
    ] {
        assert_eq!(
            ask(at, request, &headers).await.status,
            status,
            "{request} {headers:?}"
        );
    }
}
