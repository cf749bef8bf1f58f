//! `chancery workload` and `chancery agent run` stop serving cached credentials that are revoked.

use std::{
    fs,
    path::{Path, PathBuf},
};

use chancery_tests::until::until;

use super::quickstart::{AUDIENCE, begin, chancery, file, succeed};
use crate::workload_agent::WorkloadAgent;

/// A workload agent's socket and credential files.
struct Source {
    agent: WorkloadAgent,
    files: Vec<PathBuf>,
}

impl Source {
    async fn agent_run(home: &Path, name: &str) -> Self {
        let script = format!("ln -s $CHANCERY_SOCKET {name}.sock; exec sleep 600");
        let arguments = [
            "agent", "run", name, "--dir", name, "--", "sh", "-c", &script,
        ];
        let socket = format!("{name}.sock");
        let agent = WorkloadAgent::start(chancery(home, &arguments), home.join(&socket));
        file(home, &socket).await;
        let files = [
            "tokens/localhost-8000-mcp",
            "certificate/svid.pem",
            "certificate/svid.key",
        ];
        let files = files.map(|file| home.join(name).join(file)).into();
        Self { agent, files }
    }

    async fn workload(home: &Path, socket: &str, identity: &[&str]) -> Self {
        let arguments = [&["workload", "--socket", socket], identity].concat();
        let agent = WorkloadAgent::start(chancery(home, &arguments), home.join(socket));
        let files = Vec::new();
        let source = Self { agent, files };
        until("there was a token", || async { source.token().ok() }).await;
        source
    }

    /// Requests a token from the workload agent. The error is the HTTP status, if it responded.
    fn token(&self) -> Result<Vec<u8>, Option<u16>> {
        let request = format!("GET /token?resource={AUDIENCE}");
        let (status, answer) = self.agent.http(&request, "", "").ok_or(None)?;
        answer["access_token"]
            .as_str()
            .map(Vec::from)
            .ok_or(Some(status))
    }

    /// The credential that each interface currently serves.
    async fn credentials(&self) -> Vec<Option<Vec<u8>>> {
        let served = [
            self.token().ok(),
            self.agent.jwt_svid(&[AUDIENCE], "").await.ok(),
            self.agent.x509_svid().await.ok(),
        ];
        let files = self.files.iter().map(|file| fs::read(file).ok());
        served.into_iter().chain(files).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_withdraws_every_credential_and_a_revocation_replaces_it() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    let operate = |words: &str| succeed(home, &words.split(' ').collect::<Vec<_>>());
    operate("workload-root renew --ca cluster/ca");
    operate("owner add team");
    operate("agent key key");
    let grant = format!("{AUDIENCE} tools:call bearer");
    let register = "agent register suspended --owner team --public-key key/identity.pub --grant";
    succeed(
        home,
        &register.split(' ').chain([&*grant]).collect::<Vec<_>>(),
    );
    succeed(home, &["allow", "revoked", &grant]);
    let revoked = Source::agent_run(home, "revoked").await;
    let suspended = [
        Source::agent_run(home, "suspended").await,
        Source::workload(home, "key.sock", &["key"]).await,
        Source::workload(home, "instance.sock", &["--agent", "suspended"]).await,
    ];
    for source in suspended.iter().chain([&revoked]) {
        assert!(source.credentials().await.iter().all(Option::is_some));
    }
    let before = revoked.credentials().await;

    operate("stop suspended");
    operate("revoke agent revoked --reason test");
    for source in &suspended {
        until("/token refused", || async {
            (source.token() == Err(Some(403))).then_some(())
        })
        .await;
        until("nothing was served", || async {
            let served = source.credentials().await;
            served.iter().all(Option::is_none).then_some(())
        })
        .await;
    }
    until("everything was replaced", || async {
        let now = revoked.credentials().await;
        let mut pairs = now.iter().zip(&before);
        pairs
            .all(|(now, before)| now.is_some() && now != before)
            .then_some(())
    })
    .await;
}
