//! Tests replay protection for client assertions across an upgrade from a release that does not
//! store used assertions on disk.

use chancery_tests::{
    chancery::Build,
    cluster::Cluster,
    oauth::{AssertingClient, TOKEN_FORM, token},
    released::Release,
    until::until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn an_assertion_that_0_11_0_accepted_cannot_be_replayed_after_the_upgrade() {
    let Some(released) = Release::V0_11_0.build() else {
        return;
    };
    let mut cluster = Cluster::of_build(released, 1).await;
    let client = AssertingClient::register(&cluster.operator(), "billing").await;
    let used = until("the release accepted an assertion", async || {
        let form = client.sign(TOKEN_FORM);
        (token(&cluster, None, &form).await.0 == 200).then_some(form)
    })
    .await;
    cluster.nodes[0].build = Build::this();
    cluster.restart(0).await;
    let (status, answer) = token(&cluster, None, &used).await;
    assert_ne!(status, 200, "{answer}");
}
