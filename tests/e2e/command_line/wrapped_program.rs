//! `agent run` and `workload -- COMMAND` pass on their child program's signals and exit status.

use std::{
    fs,
    io::Write,
    os::unix::process::ExitStatusExt,
    path::Path,
    process::{Command, ExitStatus, Stdio},
};

use chancery_testing::Process;
use chancery_tests::{chancery::binary, until::until};
use rustix::process::{Pid, Signal, kill_process};

use super::{
    quickstart::{AUDIENCE, begin, chancery, run, succeed},
    shell::stderr,
};

const WRAPPERS: [&str; 2] = ["agent run billing", "workload --agent billing"];

/// A shell script that writes its own and its parent's PID to files, and logs signals to `log`.
const RECORDER: &str = r#"
    for signal in INT HUP WINCH; do trap "echo $signal >>log" $signal; done
    trap 'echo USR1 >>log; exit 7' USR1
    echo $$ >program.pid; echo $PPID >wrapper.pid
    while test -e recorder; do sleep 0.05 & wait; done"#;

/// A shell process that is killed when dropped.
pub struct Running(Process);

impl Running {
    /// Runs a shell command in which `$CHANCERY` is the binary. Signals have their default actions,
    /// even if the tests run in the background.
    pub fn shell(home: &Path, script: &str) -> Self {
        let settings = chancery(home, &[]);
        let variables = settings
            .get_envs()
            .filter_map(|(name, it)| Some((name, it?)));
        let child = Command::new("env")
            .args(["--default-signal", "sh", "-c", script])
            .envs(variables)
            .env_remove("XDG_RUNTIME_DIR")
            .env("CHANCERY", binary())
            .env("SHELL", "/bin/sh")
            .current_dir(home)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .map(Process);
        Self(child.unwrap())
    }

    pub async fn exit(&mut self) -> ExitStatus {
        until("the process had exited", || {
            std::future::ready(self.0.try_wait().unwrap())
        })
        .await
    }
}

/// Waits for a process ID in a file, and removes the file.
async fn take_pid(home: &Path, name: &str) -> Pid {
    let pid = until(&format!("`{name}` had a process ID"), || async {
        let text = fs::read_to_string(home.join(name)).ok()?;
        Pid::from_raw(text.strip_suffix('\n')?.parse().ok()?)
    })
    .await;
    fs::remove_file(home.join(name)).unwrap();
    pid
}

/// Waits until the program has logged `count` signals, and returns their names.
async fn logged(home: &Path, count: usize) -> String {
    until(&format!("the program had {count} signals"), || async {
        let log = fs::read_to_string(home.join("log")).ok()?;
        (log.lines().count() >= count).then(|| log.trim().replace('\n', " "))
    })
    .await
}

fn is_running(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid()));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

fn has_temporary_files(home: &Path) -> bool {
    fs::read_dir(home.join("tmp")).unwrap().next().is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_gets_each_signal_once_from_a_terminal_or_a_supervisor() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    fs::write(home.join("recorder"), RECORDER).unwrap();
    // After setsid(1), the terminal's signals reach the program only through its wrapper.
    for (wrapper, program) in [(WRAPPERS[0], "sh"), (WRAPPERS[1], "setsid sh")] {
        // script(1) provides a terminal.
        let command = format!("exec \"$CHANCERY\" {wrapper} -- {program} recorder");
        let script = format!("exec script --quiet --return --command '{command}' /dev/null");
        let mut terminal = Running::shell(home, &script);
        let wrapper = take_pid(home, "wrapper.pid").await;
        let keyboard = terminal.0.stdin.as_mut().unwrap();
        keyboard.write_all(b"\x03").unwrap();
        logged(home, 1).await;
        // A duplicate of Ctrl-C would be forwarded before SIGWINCH.
        let signals = [Signal::WINCH, Signal::INT, Signal::HUP, Signal::USR1];
        for (sent, signal) in signals.into_iter().enumerate() {
            kill_process(wrapper, signal).unwrap();
            logged(home, sent + 2).await;
        }
        assert_eq!(terminal.exit().await.code(), Some(7));
        assert_eq!(logged(home, 5).await, "INT WINCH INT HUP USR1");
        fs::remove_file(home.join("log")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_program_inherits_limits_and_ignored_signals_and_exits_together_with_its_wrapper() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    fs::write(home.join("recorder"), RECORDER).unwrap();
    for wrapper in WRAPPERS {
        let start = |before: &str, program: &str| {
            Running::shell(
                home,
                &format!("{before} \"$CHANCERY\" {wrapper} -- {program}"),
            )
        };
        let status = start("exec", "sh -c 'kill -TERM $$'").exit().await;
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()), "{wrapper}");
        assert!(!has_temporary_files(home), "{wrapper}");

        let inherits = "sh -c 'kill -HUP $$; test $(ulimit -Sn) = 500'";
        let status = start("ulimit -Sn 500; exec nohup", inherits).exit().await;
        assert!(status.success(), "{wrapper}: {status}");

        // The wrapper must work even if `XDG_RUNTIME_DIR` is not writable.
        let status = start("XDG_RUNTIME_DIR=/proc", "true").exit().await;
        assert!(status.success(), "{wrapper}: {status}");

        let mut killed = start("exec", "sh recorder");
        let program = take_pid(home, "program.pid").await;
        killed.0.kill().unwrap();
        until("the program and its key were gone", || async {
            (!is_running(program) && !has_temporary_files(home)).then_some(())
        })
        .await;
    }
    let missing = run(home, &["agent", "run", "billing", "--", "./missing"]);
    assert_eq!(missing.status.code(), Some(1));
    assert!(stderr(&missing).contains("`./missing`: No such file"));

    let namespace = "unshare --map-root-user --pid --kill-child --mount-proc";
    if !Running::shell(home, &format!("{namespace} true"))
        .exit()
        .await
        .success()
    {
        return chancery_testing::skip("PID 1: PID namespaces are not permitted");
    }
    // The loop ends when the orphan has been reaped.
    let program = "orphan=$(sleep 0 & echo $!; exec true)
        while test -e /proc/$orphan; do sleep 0.02; done; kill -TERM $$";
    let script = format!("exec {namespace} \"$CHANCERY\" agent run billing -- sh -c '{program}'");
    assert_eq!(Running::shell(home, &script).exit().await.code(), Some(143));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminate_on_suspension_stops_the_program_on_a_suspension_but_not_a_revocation() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    succeed(
        home,
        &["allow", "revoked", &format!("{AUDIENCE} tools:call")],
    );
    // A grant with a wildcard has no token file.
    succeed(home, &["allow", "wild", &format!("{AUDIENCE} tools:*")]);
    let start = |agent: &str, grace_period: &str, program: &str| {
        let options = format!("--terminate-on-suspension --grace-period {grace_period}");
        let command = format!("agent run {agent} {options} -- sh -c '{program}' 2>{agent}.log");
        Running::shell(home, &format!("exec \"$CHANCERY\" {command}"))
    };
    let daemon = r#"trap "" TERM; (setsid sleep 100 & echo $! >daemon.pid); exec sleep 100"#;
    let mut suspended = start("billing", "100ms", daemon);
    let graceful = r#"trap "touch tidy; exit" TERM; echo $$ >wild.pid; sleep 100 & wait"#;
    let mut wild = start("wild", "1h", graceful);
    let renewing = "first=$(cat $CHANCERY_TOKEN_FILE); echo $$ >revoked.pid
        while test $first = $(cat $CHANCERY_TOKEN_FILE); do sleep 0.1; done
        echo $$ >renewed.pid; exec sleep 100";
    let mut revoked = start("revoked", "1h", renewing);
    let daemon = take_pid(home, "daemon.pid").await;
    take_pid(home, "wild.pid").await;
    take_pid(home, "revoked.pid").await;
    let cause = |agent: &str| {
        let log = fs::read_to_string(home.join(format!("{agent}.log"))).unwrap();
        let line = log.lines().find(|it| it.contains("was terminated"));
        line.unwrap_or_else(|| panic!("{log}")).to_owned()
    };

    for agent in ["revoked", "wild"] {
        succeed(home, &["revoke", "agent", agent, "--reason", "test"]);
    }
    succeed(home, &["stop", "billing"]);
    assert_eq!(suspended.exit().await.code(), Some(3));
    assert!(cause("billing").contains("AGENT_SUSPENDED"));
    assert!(!is_running(daemon));
    take_pid(home, "renewed.pid").await;

    succeed(home, &["suspend", "everything", "--reason", "test"]);
    for (agent, wrapper) in [("revoked", &mut revoked), ("wild", &mut wild)] {
        assert_eq!(wrapper.exit().await.code(), Some(3));
        assert!(cause(agent).contains("EVERYTHING_SUSPENDED"), "{agent}");
    }
    assert!(home.join("tidy").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_users_reach_the_socket_under_a_strict_umask() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev = begin(home).await;
    let script = "umask 027; mkdir run; exec \"$CHANCERY\" workload --agent billing --user 65534 \
        --socket run/a/b/socket -- stat -c %a run run/a run/a/b run/a/b/socket >modes";
    assert!(Running::shell(home, script).exit().await.success());
    let modes = fs::read_to_string(home.join("modes")).unwrap();
    assert_eq!(modes, "750\n755\n755\n666\n");
}
