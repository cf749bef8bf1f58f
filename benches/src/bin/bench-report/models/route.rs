//! The ways from a client to the model server. Each has clients that speak HTTP/1.1 over TLS.

use std::{
    fs::{self, File},
    net::SocketAddr,
    os::fd::AsFd,
    thread,
};

use axum::body::{Body, Bytes};
use chancery_tests::{
    agent::Agent,
    gateway::{Answer, Caller, Deployment, Program},
    until::until,
};
use futures::future::join_all;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::{net::TcpStream, runtime::Handle};

use super::{
    mock::{LAST_WORD, PATH},
    processes::{CpuTimes, tree},
};
use crate::gateway::{CONNECTIONS, HTTP1};

/// The connection that `agent run` uses. It is of a model API, so its requests are classified.
pub const MODELS: &str = "models";
pub const KEY_VARIABLE: &str = "MODELS_KEY";

pub struct Route<'a> {
    pub name: String,
    /// How many large prompts each client sends in a round.
    pub prompts: usize,
    /// How many calls the clients have made.
    pub calls: usize,
    /// The root of each hop's process tree.
    hops: Vec<u32>,
    callers: Vec<Caller>,
    /// Set if the clients call a gateway directly, and so need its tokens.
    agent: Option<(&'a Deployment, Agent)>,
    program: Option<Program>,
}

impl<'a> Route<'a> {
    fn new(name: &str, hops: Vec<u32>, callers: Vec<Caller>) -> Self {
        Self {
            name: name.to_owned(),
            prompts: 25,
            calls: 0,
            hops,
            callers,
            agent: None,
            program: None,
        }
    }

    /// Through a server that has the model server's certificate.
    pub async fn through(name: &str, pid: u32, address: SocketAddr, root: &str, key: &str) -> Self {
        let callers = (0..CONNECTIONS).map(|_| async {
            let tcp = until("it listened", || async {
                TcpStream::connect(address).await.ok()
            });
            let caller = Caller::over_tls(tcp.await, HTTP1, root).await;
            caller.unwrap().with_token(key)
        });
        Self::new(name, vec![pid], join_all(callers).await)
    }

    /// Through the gateway alone, with the connection `api`.
    pub fn gateway(name: &str, deployment: &'a Deployment, agent: Agent) -> Self {
        Self {
            agent: Some((deployment, agent)),
            ..Self::new(
                name,
                vec![deployment.gateways[0].pid().unwrap()],
                Vec::new(),
            )
        }
    }

    /// Through the proxy of `agent run` and the gateway.
    pub async fn both_hops(name: &str, deployment: &Deployment, agent: &str, host: &str) -> Self {
        let program = Program::of_agent(deployment, agent);
        let callers = join_all((0..CONNECTIONS).map(|_| program.connect(host))).await;
        Self::of_program(name, deployment, program, &callers)
    }

    /// The same under `--isolate`. The clients connect from inside the sandbox's network namespace,
    /// which only root may enter. Returns `None`, and says so, for another user.
    pub fn isolated(name: &str, deployment: &Deployment, agent: &str) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            println!(
                "  --isolate is skipped: run the benchmark as root, or under `unshare --map-root-user --net`"
            );
            return None;
        }
        let (project, script) = (
            deployment.cluster.path().join("project"),
            Program::script(""),
        );
        fs::create_dir(&project).unwrap();
        let mut command = deployment.command(&[
            "agent",
            "run",
            agent,
            "--isolate",
            "--",
            "sh",
            "-c",
            &script,
        ]);
        let program = Program::start(command.current_dir(project));
        let inside = *tree(program.pid()).last().unwrap();
        let (network, runtime) = (
            File::open(format!("/proc/{inside}/ns/net")).unwrap(),
            Handle::current(),
        );
        let connect = || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            runtime.block_on(join_all((0..CONNECTIONS).map(|_| program.connect(HTTP1))))
        };
        let callers = thread::scope(|scope| scope.spawn(connect).join().unwrap());
        Some(Self::of_program(name, deployment, program, &callers))
    }

    fn of_program(
        name: &str,
        deployment: &Deployment,
        program: Program,
        callers: &[Caller],
    ) -> Self {
        let placeholder = &program.environment[KEY_VARIABLE];
        let callers = callers
            .iter()
            .map(|it| it.with_token(placeholder))
            .collect();
        let hops = vec![program.pid(), deployment.gateways[0].pid().unwrap()];
        Self {
            program: Some(program),
            ..Self::new(name, hops, callers)
        }
    }

    /// Whether the calls pass through this gateway.
    pub fn has_hop(&self, pid: u32) -> bool {
        self.hops.contains(&pid)
    }

    /// Makes one call with another key.
    pub async fn call_with(&self, key: &str, body: &Bytes) -> Answer {
        call(&self.callers[0].with_token(key), body).await
    }

    /// Microseconds of each hop's CPU time for a call. Each client makes `calls`.
    pub async fn measure(&mut self, body: &Bytes, calls: usize) -> Vec<f64> {
        // The benchmark can outlast a token, and an idle connection. A new token also needs new
        // sockets to the server, which the first call opens.
        if let Some((deployment, agent)) = &self.agent {
            let (token, identity) = (deployment.token(agent, "api").await, agent.identity());
            let (gateway, prefix) = (&deployment.gateways[0], format!("/api/{HTTP1}"));
            let connect = |_| Caller::connect_http1(gateway, Some(&identity), &token, &prefix);
            self.callers = join_all((0..CONNECTIONS).map(connect)).await;
            self.load(body, 1).await;
        }
        let before = Vec::from_iter(self.hops.iter().map(|it| CpuTimes::of(*it)));
        self.load(body, calls).await;
        let hops = self.hops.iter().zip(&before);
        let spent = hops.map(|(pid, before)| CpuTimes::of(*pid).microseconds_since(before));
        spent.map(|it| it / (calls * CONNECTIONS) as f64).collect()
    }

    async fn load(&mut self, body: &Bytes, calls: usize) {
        self.calls += calls * CONNECTIONS;
        let each = self.callers.iter().map(|caller| async move {
            for _ in 0..calls {
                let answer = call(caller, body).await;
                assert!(answer.assert_ok().body.contains(LAST_WORD), "{answer:?}");
            }
        });
        join_all(each).await;
    }

    pub fn finish(self) {
        self.program.into_iter().for_each(Program::finish);
    }
}

async fn call(caller: &Caller, body: &Bytes) -> Answer {
    let request = caller
        .request("POST", PATH)
        .header("content-type", "application/json");
    caller
        .fetch(request.body(Body::from(body.clone())).unwrap())
        .await
}
