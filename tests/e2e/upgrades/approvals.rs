//! Released gateways, proxies and CLIs never take `approval=required` for permission.

use chancery_tests::{
    chancery::Build,
    cluster::Cluster,
    gateway::{Deployment, Program},
    released::Release,
};

const GRANT: &str = "connection:api POST /refunds/ approval=required";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn released_programs_never_forward_a_call_that_needs_approval() {
    let Some(released) = Release::V0_2_0.build() else {
        return;
    };
    let mut d = Deployment::on(Cluster::of(1).await, 2, &["--approval-wait=0s"]).await;
    let flags = Vec::from_iter(d.flags().into_iter().filter(|it| !it.contains("approval")));
    assert_eq!(d.gateways[0].stop().await, Some(0));
    d.gateways[0].build = released.clone();
    d.gateways[0].start(&flags).await;
    let printed = |d: &Deployment, arguments: &[&str]| {
        let output = d.run(arguments);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };

    let agent = d.agent("clerk", &[GRANT]).await;
    assert!(printed(&d, &["allow", "clerk", GRANT]).contains("gateway g1 at"));
    assert!(printed(&d, &["doctor"]).contains("whose calls are refused by gateway g1"));

    d.cluster.build = released;
    assert!(printed(&d, &["allow", "other", GRANT]).contains("not a grant option"));
    assert!(
        !d.run(&[
            "agent",
            "can",
            "clerk",
            "connection:api",
            "POST",
            "/refunds/7"
        ])
        .status
        .success()
    );
    // The released CLI writes the whole registration back.
    d.succeed(&["allow", "clerk", "mail send"]);
    let program = Program::of_agent(&d, "clerk");
    for _ in &d.gateways {
        let answer = program
            .connect("api.test")
            .await
            .post("/refunds/7", "5")
            .await;
        assert!(answer.reason().is_some(), "{answer:?}");
    }
    program.finish();
    d.cluster.build = Build::this();
    assert!(
        d.succeed(&["agent", "show", "clerk"])
            .contains("approval=required")
    );

    for (gateway, status, reason) in [(0, 401, "MALFORMED"), (1, 403, "CALL_NEEDS_APPROVAL")] {
        let caller = d.caller(gateway, &agent, "api").await;
        caller
            .post("/refunds/7", "5")
            .await
            .assert_refused(status, reason);
    }
    assert!(d.upstream.requests().is_empty());
}
