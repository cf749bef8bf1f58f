//! Each kind of suspension against each way to get a credential, on a real node (law L2 of
//! `docs/concepts/laws.md`). Messages are built field by field and commands are matched exhaustively, so
//! a new field or command does not compile until it has a place in the table.

use std::{cell::Cell, collections::BTreeSet, fs};

use chancery_authority::{Class, Command};
use chancery_client::{Client, Enrolment, Error, Identity, v1};
use chancery_credential::InstanceNumber;
use chancery_tests::{
    agent::{AUDIENCE, Agent, add_owner, register},
    chancery::{STOPS, run, succeed},
    cluster::{Cluster, ISSUER, TRUST_DOMAIN, long_retries},
    delegation::{signed_in, trust_people},
    enrolment::secret,
    platform::{IdentityProvider, now_s},
    stop::suspend,
    until::until,
    verify::verdict_for,
};
use serde_json::json;
use v1::subject::Subject;

/// A way to obtain a credential. The agent under test is created from a template by an identity
/// provider's rule, and then gets a key.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    /// The agent mints with its registered key.
    Key,
    /// An enrolled CI job of the agent mints.
    Instance,
    /// A process enrols with a secret that was made earlier.
    Secret,
    /// An enrolled CI job enrols again, with a new identity provider token and a new key.
    ProviderToken,
    /// A job of another repository enrols, which creates a new agent from the template.
    Template,
    /// The job requests an X.509 certificate.
    Certificate,
    /// An unrelated agent exchanges a token that the job minted earlier.
    Exchange,
    /// The agent exchanges a person's token.
    ForPerson,
}

use Way::*;

const WAYS: [Way; 8] = [
    Key,
    Instance,
    Secret,
    ProviderToken,
    Template,
    Certificate,
    Exchange,
    ForPerson,
];

/// The ways to obtain a credential that suspending `subject` must block. All others must keep
/// working.
fn closed_by(subject: &Subject) -> &'static [Way] {
    match subject {
        Subject::Agent(id) if id.ends_with("/people/ann") => &[ForPerson],
        Subject::Agent(id) if id.ends_with("/template") => &WAYS,
        Subject::Agent(_) => &[
            Key,
            Instance,
            Secret,
            ProviderToken,
            Certificate,
            Exchange,
            ForPerson,
        ],
        Subject::GrantSet(name) if name != "ledger" => {
            &[Instance, ProviderToken, Certificate, Exchange]
        }
        Subject::GrantSet(_) | Subject::Owner(_) | Subject::Everything(_) => &WAYS,
    }
}

/// The way to obtain a credential that a command enables. A command that adds one needs a new
/// [`Way`].
#[expect(dead_code, reason = "the match is the check")]
fn opened_by(command: &Command) -> Option<Way> {
    use Command::*;
    match command {
        RegisterAgent(_) | RegisterAgents(_) | UpdateAgent { .. } | KeepPublicKey(_) => Some(Key),
        RenewInstances(_) | BeginRun { .. } => Some(Instance),
        AddEnrolment(_) | Enrol { .. } => Some(Secret),
        EnrolByIdentityProvider(_) => Some(ProviderToken),
        PutIdentityProvider(_) => Some(Template),
        OfferIssuingCa { .. } | CertifyIssuingCas(_) => Some(Certificate),
        PutGrantSet { .. } | LogIn(_) | ConfirmPeople(_) | NotePeople(_) | ReleaseNames { .. } => {
            Some(ForPerson)
        }
        // These give no agent a credential.
        AddOperator(_)
        | AddOwner { .. }
        | AddService(_)
        | AdmitNode(_)
        | AnswerCall { .. }
        | Approve(_)
        | Bootstrap(_)
        | ClaimCall { .. }
        | CloseFinding { .. }
        | CompareState { .. }
        | Decline(_)
        | EndInstance(_)
        | ExposeKey(_)
        | ReportCall { .. }
        | ExpireInstances
        | ExpireSigningKey(_)
        | ExpireRegistrations
        | ForgetPrevious(_)
        | HoldCall(_)
        | JoinPool(_)
        | PutPool(_)
        | RemovePool { .. }
        | LeaseBudgets(_)
        | UpdateAccount(_)
        | NoteRecords(_)
        | OpenEpoch { .. }
        | OpenSigningKey(_)
        | PutAudience { .. }
        | PutBudget { .. }
        | PutConnection { .. }
        | PutGateway(_)
        | PutTrustDomain(_)
        | RaiseFinding(_)
        | RaiseGcHorizon(_)
        | RaiseVersion(_)
        | ReadmitNode { .. }
        | RemoveAgent(_)
        | RemoveAudience(_)
        | RemoveBudget(_)
        | PutPrices(_)
        | PutRoutes { .. }
        | PutRecording { .. }
        | PutProviderPolicy { .. }
        | NoteCalls(_)
        | RemoveConnection(_)
        | RemoveGateway(_)
        | RemoveGrantSet(_)
        | RemoveNode { .. }
        | RemoveOperator(_)
        | RemoveIdentityProvider(_)
        | RemoveService(_)
        | RemoveTrustDomain(_)
        | RenewTrustBundle(_)
        | Resume(_)
        | ReleaseSigningKey(_)
        | RetireSigningKey(_)
        | RetireNode(_)
        | RevokeEpoch(_)
        | RevokeSigningKey(_)
        | RevokeNode(_)
        | RevokeToken { .. }
        | RevokeTokens(_)
        | PromoteNode { .. }
        | SetSettings(_)
        | ShareGrantSet { .. }
        | SignIn(_)
        | SignOut
        | ThrottleAgent { .. }
        | Suspend(_)
        | Tick
        | UpdateOperator(_)
        | UpdateService(_) => None,
    }
}

fn id(path: &str) -> String {
    format!("spiffe://{TRUST_DOMAIN}/{path}")
}

fn spec(path: &str, public_keys: Vec<Vec<u8>>) -> v1::AgentSpec {
    v1::AgentSpec {
        id: id(path),
        owners: vec!["team".to_owned()],
        public_keys,
        grants: Vec::new(),
        grant_sets: vec!["ledger".to_owned()],
        limits: None,
        expires_at: 0,
        description: String::new(),
        key_thumbprints: Vec::new(),
    }
}

fn mint_request(may_act: &str) -> v1::MintRequest {
    v1::MintRequest {
        audience: AUDIENCE.to_owned(),
        scopes: vec!["ledger:read".to_owned()],
        ttl_seconds: 0,
        bearer: false,
        agent: String::new(),
        min_revision: String::new(),
        may_act: may_act.to_owned(),
        tool_calls: Vec::new(),
        dpop_proof: String::new(),
        transaction: None,
        limited_audience: String::new(),
        svid: false,
        ..Default::default()
    }
}

struct World {
    cluster: Cluster,
    provider: IdentityProvider,
    key: Agent,
    outsider: Agent,
    numbers: Cell<u32>,
}

/// A job that has enrolled.
struct Job {
    number: u32,
    holder: Agent,
    instance: InstanceNumber,
}

/// An enrolment secret and a subject token, created before the attempt that uses them.
struct Prepared {
    secret: Enrolment,
    delegated: String,
}

/// A token and the key that it is bound to.
type Token = (String, Identity);

fn new_key() -> Agent {
    Agent::unregistered("unused", "unused")
}

impl World {
    async fn new() -> Self {
        let (cluster, provider) = (Cluster::create(&[]).await, IdentityProvider::start().await);
        let (home, operator) = (cluster.path(), cluster.operator());
        let operate = |words: &[&str]| succeed(&home, &[words, &["--profile", "profile"]].concat());
        add_owner(&operator, "team").await;
        let (ledger, names) = (
            format!("{AUDIENCE} ledger:read"),
            "dns:localhost certificate",
        );
        operate(&[
            "grant-set",
            "put",
            "ledger",
            "--grant",
            &ledger,
            "--grant",
            names,
        ]);
        register(&operator, spec("template", Vec::new()))
            .await
            .unwrap();
        fs::write(home.join("jwks.json"), provider.jwks()).unwrap();
        let jobs = "ci/{repository_id} repository_owner_id=65 like=template";
        operate(&[
            "platform",
            "github",
            "ci",
            "--key-set",
            "jwks.json",
            "--jobs",
            jobs,
        ]);
        until("the node certified agents", || async {
            let renew = [
                "workload-root",
                "renew",
                "--ca",
                "ca",
                "--profile",
                "profile",
            ];
            let told = String::from_utf8(run(&home, &renew).stderr).unwrap();
            told.contains("1 of 1 nodes can issue").then_some(())
        })
        .await;
        let world = Self {
            outsider: Agent::register(&cluster, "outsider").await,
            key: new_key(),
            numbers: Cell::new(0),
            cluster,
            provider,
        };
        let job = world.new_job().await;
        trust_people(&world.cluster, &world.provider, "ci/0");
        let client = world.client(&job.holder);
        until("the node had its issuing CA", || async {
            client.certify(&["localhost"]).await.ok()
        })
        .await;
        let update = v1::UpdateRequest {
            agent: Some(spec(
                "ci/0",
                vec![world.key.identity().public_key().to_vec()],
            )),
            ..v1::UpdateRequest::default()
        };
        operator
            .update_agent(update)
            .reason("a test")
            .await
            .unwrap();
        world
    }

    fn client(&self, holder: &Agent) -> Client {
        self.cluster
            .client(&[0], Some(holder.identity()), long_retries())
    }

    fn next(&self) -> u32 {
        self.numbers.set(self.numbers.get() + 1);
        self.numbers.get()
    }

    async fn enrol(&self, repository: u32, number: u32) -> Result<Job, Error> {
        let token = self.provider.sign(&json!({
            "iss": "https://token.actions.githubusercontent.com",
            "aud": ISSUER,
            "jti": self.next().to_string(),
            "repository_owner_id": "65",
            "repository_id": repository.to_string(),
            "check_run_id": number.to_string(),
            "iat": now_s(),
            "exp": now_s() + 300,
        }));
        let holder = new_key();
        let enrolled = self.client(&holder).enrol_by_platform(&token, "").await?;
        let instance = InstanceNumber(enrolled.number);
        Ok(Job {
            number,
            holder,
            instance,
        })
    }

    async fn new_job(&self) -> Job {
        self.enrol(0, self.next()).await.unwrap()
    }

    async fn prepare(&self, job: &Job) -> Prepared {
        let delegated = self
            .client(&job.holder)
            .mint(mint_request(&self.outsider.id))
            .await;
        Prepared {
            secret: secret(&self.cluster, &id("ci/0")).await,
            delegated: delegated.unwrap().token,
        }
    }

    async fn mint(&self, holder: &Agent) -> Result<Option<Token>, Error> {
        let minted = self.client(holder).mint(mint_request("")).await?;
        Ok(Some((minted.token, holder.identity())))
    }

    async fn exchange(&self, holder: &Agent, token: &str) -> Result<Option<Token>, Error> {
        let minted = self
            .client(holder)
            .exchange(token, mint_request(""))
            .await?;
        Ok(Some((minted.token, holder.identity())))
    }

    /// Tries to obtain a credential in the given way. Returns the token, or `None` for a
    /// certificate.
    async fn attempt(
        &self,
        way: Way,
        job: &Job,
        prepared: &Prepared,
    ) -> Result<Option<Token>, Error> {
        match way {
            Key => self.mint(&self.key).await,
            Instance => self.mint(&job.holder).await,
            Secret => {
                let holder = new_key();
                self.client(&holder).enrol(&prepared.secret, "").await?;
                self.mint(&holder).await
            }
            ProviderToken => self.mint(&self.enrol(0, job.number).await?.holder).await,
            Template => {
                self.mint(&self.enrol(self.next(), self.next()).await?.holder)
                    .await
            }
            Certificate => self
                .client(&job.holder)
                .certify(&["localhost"])
                .await
                .map(|_| None),
            Exchange => self.exchange(&self.outsider, &prepared.delegated).await,
            ForPerson => {
                self.exchange(&self.key, &signed_in(&self.provider, "ann"))
                    .await
            }
        }
    }

    /// Asserts that every way to obtain a credential works, and returns the tokens.
    async fn tokens(&self, job: &Job, when: &str) -> Vec<(Way, Token)> {
        let prepared = self.prepare(job).await;
        let mut tokens = Vec::new();
        for way in WAYS {
            let token = self.attempt(way, job, &prepared).await;
            let token = token.unwrap_or_else(|error| panic!("{way:?} {when}: {error}"));
            tokens.extend(token.map(|token| (way, token)));
        }
        tokens
    }

    async fn check_revoked(&self, subject: &Subject, tokens: &[(Way, Token)]) {
        for (way, (token, key)) in tokens {
            let refusal = verdict_for(&self.cluster, 0, key, token, "").await;
            let is_closed = closed_by(subject).contains(way);
            assert_eq!(
                refusal.is_some(),
                is_closed,
                "{subject:?}, token by {way:?}: {refusal:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_blocks_exactly_the_credential_paths_that_it_covers() {
    let world = World::new().await;
    let operator = world.cluster.operator();
    let job = world.new_job().await;
    let mut tokens = world.tokens(&job, "at first").await;
    for subject in [
        Subject::GrantSet(job.instance.set_name().to_string()),
        Subject::Agent(id("ci/0")),
        Subject::Agent(id("template")),
        Subject::Agent(id("people/ann")),
        Subject::Owner("team".to_owned()),
        Subject::GrantSet("ledger".to_owned()),
        Subject::Everything(true),
    ] {
        let (prepared, unused) = (world.prepare(&job).await, world.prepare(&job).await);
        suspend(&operator, subject.clone()).await;
        for way in WAYS {
            let is_closed = match world.attempt(way, &job, &prepared).await {
                Ok(_) => false,
                Err(Error::Refused(_)) => true,
                Err(error) => panic!("{subject:?}, {way:?}: {error}"),
            };
            assert_eq!(
                is_closed,
                closed_by(&subject).contains(&way),
                "{subject:?}, {way:?}"
            );
        }
        world.check_revoked(&subject, &tokens).await;

        let resume = v1::ResumeRequest {
            subject: Some(v1::Subject {
                subject: Some(subject.clone()),
            }),
            ..v1::ResumeRequest::default()
        };
        operator.resume(resume).reason("a test").await.unwrap();
        world.check_revoked(&subject, &tokens).await;
        // Suspending a grant set withdraws its grants, but leaves the agent's enrolment secrets
        // valid.
        let is_void =
            closed_by(&subject).contains(&Secret) && !matches!(subject, Subject::GrantSet(_));
        let enrolled = world.attempt(Secret, &job, &unused).await;
        assert_eq!(
            enrolled.is_err(),
            is_void,
            "a secret from before {subject:?}"
        );
        tokens = world.tokens(&job, &format!("after {subject:?}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_templates_throttle_limits_the_mints_of_its_agents_together() {
    let world = World::new().await;
    let slow = [
        "slow",
        "template",
        "--to=1",
        "--reason=test",
        "--profile=profile",
    ];
    succeed(&world.cluster.path(), &slow);
    // Try three agents, because the throttle's five-minute window may reset between two mints.
    let mut outcomes = Vec::new();
    for repository in 1..=3 {
        let job = world.enrol(repository, world.next()).await.unwrap();
        let client = (world.cluster).client(&[0], Some(job.holder.identity()), Default::default());
        outcomes.push(client.mint(mint_request("")).await.err());
    }
    assert!(outcomes[0].is_none());
    assert!(
        outcomes
            .iter()
            .flatten()
            .any(|it| it.reason() == Some("RATE_LIMITED")),
        "{outcomes:?}"
    );
    world.mint(&world.outsider).await.unwrap();
}

/// The end-to-end tests send each of [`STOPS`] through an outage.
#[test]
fn the_end_to_end_tests_know_every_declared_stop() {
    let declared = Command::NAMES.into_iter().zip(Command::CLASSES);
    let stops = declared.filter_map(|(name, class)| (class == Class::Stop).then_some(name));
    assert_eq!(BTreeSet::from_iter(stops), BTreeSet::from(STOPS));
}
