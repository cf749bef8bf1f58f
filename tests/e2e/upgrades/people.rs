//! Operators learn that their existing rules for people will let those people start agents.

use chancery_tests::{
    chancery::Build, cluster::Cluster, login_provider::LoginProvider, network::Network,
    released::Release,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn doctor_and_the_upgrade_name_the_providers_whose_people_gain_access() {
    let Some(released) = Release::V0_2_0.build() else {
        return;
    };
    let mut cluster =
        Cluster::create_with(released.clone(), Network::loopback(), &[], |_| {}).await;
    let (home, provider) = (cluster.path(), LoginProvider::start().await);
    let warns = |line: &str| {
        let arguments = Vec::from_iter(line.split(' ').chain(["--profile=profile"]));
        let output = Build::this().run(&home, &arguments);
        String::from_utf8_lossy(&output.stderr).contains("`chancery platform list`: company")
    };
    assert!(!warns("doctor"));

    std::fs::write(home.join("provider.pem"), &provider.server.root).unwrap();
    let people = format!(
        "platform people company --issuer {} --audience chancery --roots provider.pem --people",
        provider.server.url
    );
    for (line, last) in [
        ("allow coder", "mail send"),
        ("grant-set put staff --grant", "mail send"),
        (
            &people,
            "people/{sub} groups=staff grant-set=staff agent=coder",
        ),
    ] {
        released.succeed(
            &home,
            &Vec::from_iter(line.split(' ').chain([last, "--profile=profile"])),
        );
    }
    assert!(warns("doctor"));

    assert_eq!(cluster.nodes[0].stop(), Some(0));
    cluster.nodes[0].build = Build::this();
    cluster.start(0).await;
    assert!(warns("cluster upgrade"));
    assert!(!warns("doctor") && !warns("cluster upgrade"));
}
