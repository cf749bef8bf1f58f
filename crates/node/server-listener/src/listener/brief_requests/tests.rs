use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::atomic::AtomicUsize;

use futures::FutureExt as _;
use futures::future::join_all;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::{Barrier, oneshot};
use tokio::task::{self, JoinHandle};

use super::*;

/// A client, and the task of its connection at a server that does `work` for each path. All
/// requests but `/long` are brief. A response names the task that gave it.
async fn connected<F: Future<Output = ()> + Send + 'static>(
    work: impl Fn(String) -> F + Send + 'static,
) -> (SendRequest<String>, JoinHandle<hyper::Result<()>>) {
    let (here, there) = tokio::io::duplex(1 << 16);
    let requests = BriefRequests::default();
    let announcer = requests.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        let path = request.uri().path();
        announcer.announce(path != "/long");
        work(path.to_owned()).map(|()| {
            let answer = Response::builder().header("task", task::id().to_string());
            Ok::<_, Infallible>(answer.body(String::new()).unwrap())
        })
    });
    let connection = Builder::new(requests.clone()).serve_connection(TokioIo::new(there), service);
    let server = tokio::spawn(requests.drive(connection));
    let shaken = handshake(TokioExecutor::new(), TokioIo::new(here)).await;
    let (client, connection) = shaken.unwrap();
    tokio::spawn(connection);
    (client, server)
}

/// Sends a request, and returns the ID of the Tokio task that handled it.
async fn ask(client: &SendRequest<String>, path: &str) -> hyper::Result<String> {
    let request = Request::get(format!("http://node{path}")).body(String::new());
    let answer = client.clone().send_request(request.unwrap()).await?;
    Ok(answer.headers()["task"].to_str().unwrap().to_owned())
}

#[tokio::test]
async fn only_brief_requests_are_answered_by_the_task_of_their_connection() {
    let (client, server) = connected(|_| async {}).await;
    let connection = server.id().to_string();
    assert_eq!(ask(&client, "/brief").await.unwrap(), connection);
    assert_ne!(ask(&client, "/long").await.unwrap(), connection);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_requests_block_no_others_and_free_their_slots() {
    const AT_ONCE: usize = 3 * MAX_SLOTS;
    let all_came = Arc::new(Barrier::new(AT_ONCE));
    let (client, server) = connected(move |_| {
        let all_came = all_came.clone();
        async move {
            all_came.wait().await;
        }
    })
    .await;
    let connection = server.id().to_string();
    for _ in 0..100 {
        let tasks = join_all((0..AT_ONCE).map(|_| ask(&client, "/brief"))).await;
        let tasks = tasks.into_iter().map(Result::unwrap);
        assert_eq!(tasks.filter(|task| *task == connection).count(), MAX_SLOTS);
    }
}

#[tokio::test]
async fn a_panic_ends_its_request_and_not_the_connection() {
    let (client, _server) = connected(|path| async move { assert_ne!(path, "/defect") }).await;
    assert!(ask(&client, "/defect").await.is_err());
    assert!(ask(&client, "/brief").await.is_ok());
}

#[test]
fn a_request_that_yields_lets_other_connections_run_first() {
    let (requests, polls) = (BriefRequests::default(), Arc::new(AtomicUsize::new(0)));
    let counted = polls.clone();
    requests.announce(true);
    requests.execute(poll_fn(move |cx| {
        counted.fetch_add(1, Ordering::SeqCst);
        cx.waker().wake_by_ref();
        Poll::Pending
    }));
    let mut driven = requests.drive(pending::<()>());
    let task = Arc::new(Woken::default());
    for turn in 1..=3 {
        let polled = driven.poll_unpin(&mut Context::from_waker(&task.waker(1)));
        assert!(polled.is_pending());
        assert_eq!(polls.load(Ordering::SeqCst), turn);
        assert!(task.take(1), "the task asks for another turn");
    }
}

#[test]
fn a_request_is_dropped_when_its_connection_closes() {
    let requests = BriefRequests::default();
    let (held, holder) = oneshot::channel::<()>();
    // hyper's requests hold their executor, too.
    let executor = requests.clone();
    requests.announce(true);
    requests.execute(async move {
        let _held = (holder, executor);
        pending().await
    });
    assert!(requests.drive(async {}).now_or_never().is_some());
    assert!(held.is_closed());
}
