//! Wrong clocks in clusters that the first released build created.

use std::{process::Command, time::Duration};

use chancery_testing::skip;
use chancery_tests::{
    agent::{Agent, register},
    chancery::Build,
    cluster::long_retries,
    released::Release,
    until::until,
};

use super::{HOUR, Scenario, VOTERS, run_all_steps};

/// A command prefix that runs a released node in an emulator. That binary reads the clock without
/// libc, so only the emulator's clock calls can be intercepted.
const EMULATED: [&str; 5] = [
    "qemu-x86_64",
    "-U",
    "LD_PRELOAD",
    "-U",
    "CHANCERY_TEST_CLOCK",
];

impl Scenario {
    /// Starts a cluster of released nodes, upgrades the first, and sends the operator's commands to
    /// it.
    async fn with_one_upgraded(released: Build) -> Self {
        let mut scenario = Self::begin(released, &EMULATED).await;
        let upgraded = &mut scenario.cluster.nodes[0];
        assert_eq!(upgraded.stop(), Some(0));
        upgraded.build = Build::this();
        let enter = &mut upgraded.place().enter;
        enter.truncate(enter.len() - EMULATED.len());
        scenario.cluster.start(0).await;
        let operator = scenario.cluster.operator_identity();
        scenario.operator = scenario
            .cluster
            .client(&[0], Some(operator), long_retries());
        scenario
    }

    /// Like [`Self::begin`] with this build and the first cluster version: the released build creates
    /// the cluster, because this one would raise the version at once.
    async fn at_first_version(released: Build) -> Self {
        let mut scenario = Self::begin(released, &[]).await;
        for position in VOTERS {
            let node = &mut scenario.cluster.nodes[position];
            assert_eq!(node.stop(), Some(0));
            node.build = Build::this();
            scenario.cluster.start(position).await;
        }
        scenario
    }

    /// Restarts two nodes with their clocks this far ahead, which new processes trust at once. Both
    /// restart together, because a single node with a wrong clock does not serve.
    async fn restart_two_at(&mut self, ahead: Duration) {
        for position in 0..2 {
            self.clocks[position].set(ahead, true);
            assert_eq!(self.cluster.nodes[position].stop(), Some(0));
        }
        for position in 0..2 {
            self.cluster.spawn(position);
        }
        for position in 0..2 {
            self.cluster.serving(position).await;
        }
    }
}

/// New processes trust their clocks at once, so log time moves an hour ahead. Once the clocks are
/// right again, all commands except stops have to wait for an hour, or until the cluster version is
/// raised.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn suspensions_and_revocations_succeed_while_log_time_is_an_hour_ahead() {
    let Some(released) = Release::FIRST.build() else {
        return;
    };
    let mut scenario = Scenario::at_first_version(released).await;
    for (ahead, expected) in [(HOUR, Some("REQUEST_TOO_OLD")), (Duration::ZERO, None)] {
        scenario.restart_two_at(ahead).await;
        until("log time had gone ahead", || async {
            let late = Agent::unregistered("late", "payments");
            let refused = register(&scenario.operator, late.spec()).await.err()?;
            (refused.reason() == expected || expected.is_none()).then_some(())
        })
        .await;
        scenario.act("log time is an hour ahead").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn raising_the_cluster_version_unblocks_registrations_after_log_time_ran_ahead() {
    let Some(released) = Release::FIRST.build() else {
        return;
    };
    let mut scenario = Scenario::at_first_version(released).await;
    for off in [HOUR, Duration::ZERO] {
        scenario.restart_two_at(off).await;
        if off > Duration::ZERO {
            until("log time had gone ahead", || async {
                let late = Agent::unregistered("late", "payments");
                let refused = register(&scenario.operator, late.spec()).await.err()?;
                (refused.reason() == Some("REQUEST_TOO_OLD")).then_some(())
            })
            .await;
        }
    }
    let late = || Agent::unregistered("late", "payments").spec();
    let refused = register(&scenario.operator, late()).await.unwrap_err();
    assert_eq!(refused.reason(), Some("REQUEST_TOO_OLD"), "{refused}");
    until("every node had reported its versions", || async {
        scenario.cluster.raise_version(0).await.ok()
    })
    .await;
    register(&scenario.operator, late()).await.unwrap();
    scenario.act("log time is put right").await;

    // With this version, no command has to wait after wrong clocks are set right.
    for off in [HOUR, Duration::ZERO] {
        scenario.restart_two_at(off).await;
        scenario.act("the clocks of two are stepped").await;
    }
    let again = Agent::unregistered("again", "payments").spec();
    register(&scenario.operator, again).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn an_upgraded_node_in_a_mixed_cluster_accepts_suspensions_despite_wrong_clocks() {
    let Some(released) = Release::FIRST.build() else {
        return;
    };
    if Command::new(EMULATED[0]).arg("--version").output().is_err() {
        skip("qemu-x86_64 is not installed, so a released node's clock cannot be set");
        return;
    }
    run_all_steps(async || Scenario::with_one_upgraded(released.clone()).await).await;
}
