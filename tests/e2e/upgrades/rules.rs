//! Released gateways, proxies and CLIs in a cluster that has rules on operations.

use chancery_tests::{
    chancery::Build,
    cluster::Cluster,
    gateway::{Caller, Deployment, Program, SECRET, text_body},
    released::Release,
};

const HOST: &str = "api.openai.com";

async fn generates(caller: &Caller, model: &str) -> bool {
    let request = caller
        .request("POST", "/v1/chat/completions")
        .header("content-type", "application/json");
    let body = text_body(&format!(r#"{{"model":"{model}","messages":[]}}"#));
    caller
        .fetch(request.body(body).unwrap())
        .await
        .reason()
        .is_none()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn released_programs_never_widen_a_rule_on_operations() {
    let Some(released) = Release::BEFORE_OPERATIONS.build() else {
        return;
    };
    let mut d = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    let flags = d.flags();
    assert_eq!(d.gateways[0].stop().await, Some(0));
    d.gateways[0].build = released.clone();
    d.gateways[0].start(&flags).await;
    d.add_connection("llm", SECRET, &["--preset=openai"]).await;

    for (name, rule) in [("a", "generate(model=small)"), ("b", "*(model?~sm*)")] {
        let grant = format!("connection:llm tool={rule}");
        let agent = d.agent(name, &[&grant]).await;
        let notes = d.run(&["allow", name, &grant]).stderr;
        assert!(String::from_utf8_lossy(&notes).contains("too old for these rules"));

        // The released CLI writes the whole registration back.
        d.cluster.build = released.clone();
        d.succeed(&["allow", name, "mail send"]);
        let program = Program::of_agent(&d, name);
        assert!(!generates(&program.connect(HOST).await, "large").await);
        program.finish();
        d.cluster.build = Build::this();
        assert!(d.succeed(&["agent", "show", name]).contains(rule));

        for (gateway, model, expected) in [
            (0, "large", false),
            (0, "small", false),
            (1, "large", false),
            (1, "small", true),
        ] {
            let caller = d
                .caller(gateway, &agent, "llm")
                .await
                .with_prefix(&format!("/llm/{HOST}"));
            assert_eq!(
                generates(&caller, model).await,
                expected,
                "{rule} {gateway} {model}"
            );
        }
    }
    assert_eq!(d.upstream.requests().len(), 2);
}
