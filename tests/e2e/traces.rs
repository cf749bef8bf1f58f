//! Request tracing, against an OTLP collector.

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpListener},
};

use chancery_client::{Client, v1};
use chancery_tests::{
    agent::{Agent, mint},
    cluster::Cluster,
    collector::{Collector, Sent, attribute, trace_to},
    http::get,
    network::Network,
    node::Node,
    stop::suspend_at_any_time,
    until::until,
};
use futures::future::join_all;
use opentelemetry::{
    Context,
    context::FutureExt as _,
    trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState},
};
use v1::subject::Subject;

/// A calling program's trace context: trace ID, span ID and sampled flag.
#[derive(Clone, Copy)]
struct Program(u128, u64, bool);

impl Program {
    fn traceparent(self) -> String {
        let Self(trace, span, is_sampled) = self;
        format!("00-{trace:032x}-{span:016x}-{:02x}", u8::from(is_sampled))
    }

    /// Makes the client send this trace context with its requests.
    fn attach_to(self, client: Client) -> Client {
        client.with_traceparent(move || Some(self.traceparent()))
    }

    /// Waits until the collector has at least `count` spans of this trace, and returns them.
    async fn spans(self, collector: &Collector, count: usize) -> Vec<Sent> {
        let what = format!("{count} spans of {} had come", self.traceparent());
        until(&what, || async {
            let mut spans = collector.spans();
            spans.retain(|sent| sent.span.trace_id == self.0.to_be_bytes());
            (spans.len() >= count).then_some(spans)
        })
        .await
    }
}

/// Three nodes that export spans only for requests that the caller has sampled.
async fn traced_nodes(collector: SocketAddr) -> Cluster {
    let settings = ["--jwks-max-age", "1s"];
    let trace = |node: &mut Node| {
        trace_to(node, collector, 0.0);
        // A collector without TLS is not called through a proxy.
        let proxy = [("ALL_PROXY", "http://127.0.0.1:1"), ("NO_PROXY", "")];
        (node.place().environment).extend(proxy.map(|(name, value)| (name, value.into())));
    };
    let mut cluster = Cluster::create_on(Network::loopback(), &settings, trace).await;
    for _ in 1..3 {
        let joined = cluster.join_as(trace).await;
        cluster.promote(joined).await;
    }
    cluster
}

/// The span's path in its trace: its ancestors and itself, each as `name @ node`.
fn path_of(sent: &Sent, all: &[Sent]) -> String {
    let own = format!("{} @ {}", sent.span.name, sent.node);
    let parent = all
        .iter()
        .find(|other| other.span.span_id == sent.span.parent_span_id);
    match parent {
        Some(parent) => format!("{} > {own}", path_of(parent, all)),
        None => own,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_trace_shows_a_request_from_the_client_to_the_commit_of_the_leader() {
    let collector = Collector::start().await;
    let cluster = traced_nodes(collector.address()).await;
    let agent = Agent::register(&cluster, "traced").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let follower = (leader + 1) % 3;
    let (leads, follows) = (format!("n{}", leader + 1), format!("n{}", follower + 1));

    // Not sampled, and not traced at all.
    let unsampled = Program(0x33, 3, false);
    let client = unsampled.attach_to(agent.at(&cluster, &[follower]));
    mint(&client).await.unwrap();
    mint(&agent.at(&cluster, &[follower])).await.unwrap();

    let program = Program(0x11, 1, true);
    let client = program.attach_to(agent.at(&cluster, &[follower]));
    mint(&client).await.unwrap();
    let minted = program.spans(&collector, 1).await;
    let [Sent { node, span }] = minted.as_slice() else {
        panic!("{minted:?}");
    };
    assert_eq!(span.name, "chancery.v1.TokenService/Mint");
    assert_eq!(
        (node, &*span.parent_span_id),
        (&follows, &[0, 0, 0, 0, 0, 0, 0, 1][..])
    );
    let said = |key| attribute(&span.attributes, key);
    assert_eq!(said("rpc.response.status_code").as_deref(), Some("OK"));
    assert_eq!(said("chancery.caller"), Some(format!("agent:{}", agent.id)));

    let program = Program(0x22, 2, true);
    let operator = program.attach_to(cluster.operator_at(follower));
    suspend_at_any_time(&operator, Subject::Agent(agent.id.clone())).await;
    let spans = program.spans(&collector, 5).await;
    let found: BTreeSet<String> = spans.iter().map(|sent| path_of(sent, &spans)).collect();
    let suspend = format!("chancery.v1.AgentService/Suspend @ {follows}");
    let forwarded = format!("{suspend} > chancery.peer.v1.PeerService/Propose @ {follows}");
    let accepted = format!("{forwarded} > chancery.peer.v1.PeerService/Propose @ {leads}");
    let expected = [
        format!("{accepted} > commit @ {leads}"),
        format!("{suspend} > enforce @ {follows}"),
        suspend,
        forwarded,
        accepted,
    ];
    assert_eq!(found, BTreeSet::from(expected));

    let traces: BTreeSet<_> = collector
        .spans()
        .into_iter()
        .map(|it| it.span.trace_id)
        .collect();
    assert_eq!(
        traces.len(),
        2,
        "those that their callers did not want came too"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mints_that_share_a_stream_keep_their_own_trace_contexts() {
    let collector = Collector::start().await;
    let cluster = traced_nodes(collector.address()).await;
    let agent = Agent::register(&cluster, "many").await;
    // Each task mints within its current OpenTelemetry span.
    let client = agent.at(&cluster, &[0]);
    let programs: Vec<Program> = (1..=40).map(|number| Program(number, 7, true)).collect();
    let minting = programs.iter().map(|Program(trace, span, _)| {
        let span = SpanContext::new(
            TraceId::from(*trace),
            SpanId::from(*span),
            TraceFlags::SAMPLED,
            true,
            TraceState::default(),
        );
        mint(&client).with_context(Context::new().with_remote_span_context(span))
    });
    for minted in join_all(minting).await {
        minted.unwrap();
    }
    let mut streamed = 0_u32;
    for program in programs {
        let spans = program.spans(&collector, 1).await;
        assert_eq!(spans.len(), 1, "{spans:?}");
        let caller = attribute(&spans[0].span.attributes, "chancery.caller");
        assert_eq!(caller, Some(format!("agent:{}", agent.id)));
        streamed += u32::from(spans[0].span.name.ends_with("/MintStream"));
    }
    assert!(streamed > 20, "{streamed} came by streams");
    let timed = "chancery_request_seconds_count{method=\"/chancery.v1.TokenService/MintStream\"}";
    assert!(metric(&cluster, timed) >= f64::from(streamed));
}

/// A sample of the first node's metrics, by its name with its labels.
fn metric(cluster: &Cluster, name: &str) -> f64 {
    let (_, metrics) = get(&cluster.nodes[0].admin(), "/metrics").unwrap();
    let line = metrics.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap().trim().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_drops_spans_but_fails_no_mint_while_the_collector_hangs() {
    // It accepts connections, and nobody reads from them.
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = hanging.local_addr().unwrap();
    let trace = |node: &mut _| trace_to(node, address, 1.0);
    let mut cluster = Cluster::create_on(Network::loopback(), &[], trace).await;
    let agent = Agent::register(&cluster, "undisturbed").await;
    let client = agent.at(&cluster, &[0]);
    // Produce more spans than the export queue holds.
    for _ in 0..12_000 / 40 {
        for minted in join_all((0..40).map(|_| mint(&client))).await {
            minted.unwrap();
        }
    }
    until("spans were dropped", || async {
        (metric(&cluster, "chancery_spans_dropped_total") > 0.0).then_some(())
    })
    .await;
    assert!(metric(&cluster, "chancery_spans_sent_total") < 1.0);

    // The same address has a collector that works.
    drop(hanging);
    let collector = Collector::start_at(address).await;
    until("the collector got spans", || async {
        mint(&client).await.unwrap();
        (!collector.spans().is_empty()).then_some(())
    })
    .await;
    until("they were counted", || async {
        (metric(&cluster, "chancery_spans_sent_total") > 0.0).then_some(())
    })
    .await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));
}
