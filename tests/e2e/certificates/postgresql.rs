//! An agent logs in to a real PostgreSQL server with its certificate, as the guide describes.

mod interop {
    use std::{
        fs,
        os::unix::{
            fs::{PermissionsExt, chown},
            process::CommandExt,
        },
        path::{Path, PathBuf},
        process::{Child, Command, Output},
    };

    use chancery_client::v1::subject::Subject;
    use chancery_testing::free_port;
    use chancery_tests::{cluster::Cluster, stop::suspend, until::until};
    use rustix::process::{Pid, Signal, geteuid, kill_process};
    use tempfile::TempDir;

    use super::super::{agent, certify, certify_nodes, directory};

    const GUIDE: &str = include_str!("../../../docs/guides/certificates.md");
    /// The user id of `nobody`, used when the tests run as root, which PostgreSQL refuses.
    const NOBODY: u32 = 65534;

    /// A program of Debian's PostgreSQL, or one on the `PATH`.
    fn program(name: &str) -> PathBuf {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
        let paths = versions.map(|entry| entry.unwrap().path().join("bin").join(name));
        paths.filter(|it| it.exists()).max().unwrap_or(name.into())
    }

    /// The guide's sample that begins with the comment `# FILE`.
    fn sample(file: &str) -> &'static str {
        let (_, rest) = GUIDE.split_once(&format!("\n# {file}\n")).unwrap();
        rest.split_once("```").unwrap().0
    }

    struct Postgres {
        process: Child,
        port: u16,
        _home: TempDir,
    }

    impl Postgres {
        /// Starts PostgreSQL with the certificate, workload root and CRLs in the directory `svid`.
        fn start(svid: &Path, trust_domain: &str) -> Self {
            let home = tempfile::tempdir().unwrap();
            let user = geteuid().is_root().then_some(NOBODY);
            chown(home.path(), user, user).unwrap();
            let command = |name: &str| {
                let mut command = Command::new(program(name));
                command.current_dir(home.path()).args(["-D", "data"]);
                if let Some(user) = user {
                    command.uid(user).gid(user);
                }
                command
            };
            let created = command("initdb")
                .args(["--no-sync", "--no-locale", "--username=billing"])
                .output()
                .expect("PostgreSQL is missing: run `make setup NAME=interop`");
            assert!(created.status.success(), "{created:?}");
            let write = |name: &str, text: &str| {
                let path = home.path().join("data").join(name);
                fs::write(&path, text.replace("dev.internal", trust_domain)).unwrap();
                fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
                chown(path, user, user).unwrap();
            };
            for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
                write(name, sample(name));
            }
            for (from, to) in [
                ("svid.pem", "server.crt"),
                ("svid.key", "server.key"),
                ("workload-root.pem", "workload-root.pem"),
                ("crl.pem", "crl.pem"),
            ] {
                write(to, &fs::read_to_string(svid.join(from)).unwrap());
            }
            let port = free_port();
            let process = command("postgres")
                .args(["-h", "127.0.0.1", "-k", "", "-p", &port.to_string()])
                .spawn()
                .unwrap();
            Self {
                process,
                port,
                _home: home,
            }
        }

        fn log_in(&self, svid: &Path) -> Output {
            fs::set_permissions(svid.join("svid.key"), fs::Permissions::from_mode(0o600)).unwrap();
            let target = format!(
                "host=localhost hostaddr=127.0.0.1 port={} user=billing dbname=postgres \
                 sslmode=verify-full sslrootcert=workload-root.pem sslcert=svid.pem sslkey=svid.key",
                self.port
            );
            Command::new(program("psql"))
                .args(["-XAtwc", "select current_user", &target])
                .current_dir(svid)
                .output()
                .unwrap()
        }
    }

    impl Drop for Postgres {
        fn drop(&mut self) {
            let _ = kill_process(Pid::from_child(&self.process), Signal::QUIT);
            let _ = self.process.wait();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs third-party programs: make test-extended"]
    async fn only_the_mapped_agent_logs_in_and_not_with_a_revoked_certificate() {
        let cluster = Cluster::of(1).await;
        certify_nodes(&cluster, 1).await;
        let billing = agent(&cluster, "billing").await;
        let other = agent(&cluster, "billing-2").await;
        let suspended = agent(&cluster, "suspended").await;
        let kept = certify(&cluster, &suspended, 0).await;
        // Suspend before the CRL is first requested, because the node caches it for a second.
        suspend(&cluster.operator(), Subject::Agent(suspended.id.clone())).await;
        let of_suspended = directory(&cluster, &kept).await;
        let of_billing = directory(&cluster, &certify(&cluster, &billing, 0).await).await;
        let of_other = directory(&cluster, &certify(&cluster, &other, 0).await).await;

        let trust_domain = billing.id.split('/').nth(2).unwrap();
        let server = Postgres::start(of_other.path(), trust_domain);
        let refusal =
            |svid: &TempDir| String::from_utf8(server.log_in(svid.path()).stderr).unwrap();
        until("PostgreSQL had refused the other agent", || async {
            let refusal = refusal(&of_other);
            refusal
                .contains("certificate authentication failed")
                .then_some(())
        })
        .await;
        let accepted = server.log_in(of_billing.path());
        assert_eq!(accepted.stdout, b"billing\n", "{accepted:?}");
        let revoked = refusal(&of_suspended);
        assert!(revoked.contains("certificate revoked"), "{revoked}");
    }
}
