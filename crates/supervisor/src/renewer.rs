//! Renews a program's instance, tokens and certificate while the program runs.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_admin::{Failure, Notes};
use chancery_client::Client;
use chancery_workload::{Access, Agent, Checking, Identities, serve};
use futures::future::join;
use tokio::{
    net::UnixListener,
    sync::{oneshot, watch},
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    RunOptions,
    certificate_files::CertificateFiles,
    instance_dir::{Instance, InstanceDir},
    proxy::{ProgramProxy, list_connections},
    session::InstanceSession,
    suspension::{MintProbe, is_final},
    token_files::TokenFiles,
};

/// How often the tokens are looked at, which are renewed long before they expire.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the cluster is asked what the agent may mint, and what was revoked. That also keeps the
/// instance from ending.
const ASK_EVERY: Duration = Duration::from_secs(10);
/// How long the file of a revoked credential stays while its replacement is requested.
const REPLACE_WITHIN: Duration = Duration::from_secs(2);

/// What a program needs, in the directory of its instance.
pub(crate) struct CredentialRenewer {
    holder: InstanceSession,
    /// What programs are told over the local endpoint.
    agent: watch::Sender<Option<Arc<Agent>>>,
    endpoint: Endpoint,
    /// The number of the instance.
    number: Arc<AtomicU64>,
    pub(crate) tokens: TokenFiles,
    pub(crate) certificate: CertificateFiles,
    /// Present if the agent had a grant for a registered connection at the start.
    pub(crate) proxy: Option<ProgramProxy>,
    /// Present if a suspension terminates the program.
    probe: Option<MintProbe>,
    notes: Notes,
    /// What was reported last, so that it is reported once.
    reported: String,
}

impl CredentialRenewer {
    /// Makes the profile, the first tokens and the first certificate.
    pub(crate) async fn prepare(
        instance: &Instance,
        options: &RunOptions,
        number: &Arc<AtomicU64>,
        notes: Notes,
    ) -> Result<Self, Failure> {
        let home = &*instance.home;
        let agent = watch::Sender::new(None);
        let (holder, who) =
            InstanceSession::begin(&options.enrolment, instance, &agent, notes).await?;
        number.store(who.instance, Ordering::Relaxed);
        let client = holder.client.clone();
        let mut tokens = TokenFiles::in_directory(home.join("tokens"), options.token_files)?;
        let listed = list_connections(&client, &who).await?;
        tokens.exclude(&listed.connections);
        tokens.follow(&client, &who, notes);
        tokens.write().await?;
        let mut certificate = CertificateFiles::in_home(home, options.dns_names.clone())?;
        let warning = certificate.write_first(&client).await?;
        let reported = warning.map(|it| it.to_text()).unwrap_or_default();
        if !reported.is_empty() {
            notes.note_always(&format!(
                "chancery agent run: starting the program without a certificate. {reported}"
            ));
        }
        let endpoint = Endpoint::open(&agent)?;
        let mut proxy = None;
        if options.proxy && !listed.connections.is_empty() {
            let directory = &endpoint.directory.path;
            let started = ProgramProxy::start(instance, &client, &who, listed, directory, notes);
            proxy = Some(started.await?);
        }
        Ok(Self {
            endpoint,
            holder,
            agent,
            number: number.clone(),
            tokens,
            certificate,
            proxy,
            probe: options.terminate_on_suspension.then(MintProbe::default),
            notes,
            reported,
        })
    }

    /// Where the local endpoint is.
    pub(crate) fn socket(&self) -> &Path {
        &self.endpoint.path
    }

    /// The directory of the socket.
    pub(crate) const fn socket_directory(&self) -> &InstanceDir {
        &self.endpoint.directory
    }

    /// Replaces what grows old or was revoked, until the program has ended. Whatever fails is
    /// reported and tried again. `terminate` receives the first failure after which the program
    /// must not keep running.
    pub(crate) async fn keep(mut self, terminate: oneshot::Sender<Failure>) {
        let mut terminate = Some(terminate);
        let mut ask_at = Instant::now() + ASK_EVERY;
        // At once, in case that the key was copied.
        let mut done = self.holder.say_so().await;
        loop {
            if let Err(failure) = done {
                self.report(&failure);
                let is_final = self.holder.is_stranded
                    || (self.probe.is_some() && is_final(&failure, self.holder.is_removed));
                if let Some(terminate) = terminate.take_if(|_| is_final) {
                    let _ = terminate.send(failure);
                }
            }
            sleep_until(ask_at.min(Instant::now() + LOOK_EVERY)).await;
            done = if Instant::now() < ask_at {
                // A slow mint must not delay the news of a revocation.
                let written = timeout_at(ask_at, self.tokens.write());
                written.await.unwrap_or(Ok(()))
            } else {
                let asked = self.ask().await;
                ask_at = Instant::now() + ASK_EVERY;
                asked
            };
        }
    }

    /// Takes in what the agent may mint now, and what of it is revoked.
    async fn ask(&mut self) -> Result<(), Failure> {
        let previous = self.agent.borrow().clone();
        let asked = self.holder.ask().await;
        let client = self.holder.client.clone();
        if let Ok(who) = &asked {
            self.number.store(who.instance, Ordering::Relaxed);
            self.tokens.follow(&client, who, self.notes);
        }
        let agents = self.agent.borrow().clone().zip(previous);
        if agents.is_some_and(|(now, previous)| !now.keeps_credentials_of(&previous)) {
            self.replace_revoked(&client).await;
        }
        let who = asked?;
        if let Some(proxy) = &mut self.proxy {
            proxy.follow(&client, &who);
        }
        if let (Some(probe), None) = (&mut self.probe, self.tokens.first()) {
            probe.check(&client, &who).await?;
        }
        self.tokens.write().await?;
        let certified = self.certificate.write(&client).await;
        // Last, since the rest does not depend on the log.
        self.holder.find_copy(&who).await?;
        certified?;
        self.reported.clear();
        Ok(())
    }

    /// Replaces every credential, and removes the files of those that cannot be replaced at once.
    async fn replace_revoked(&mut self, client: &Client) {
        self.tokens.invalidate(client);
        self.certificate.invalidate();
        let written = join(self.tokens.write(), self.certificate.write(client));
        // The next attempt reports a failure.
        let _ = timeout(REPLACE_WITHIN, written).await;
        self.tokens.remove_invalid();
        self.certificate.remove_invalid();
    }

    fn report(&mut self, failure: &Failure) {
        let text = failure.to_text();
        if text != self.reported {
            self.notes.note_always(&format!(
                "chancery agent run: could not renew all of the program's credentials. {text}"
            ));
            self.reported = text;
        }
    }
}

/// The socket over which a program asks for tokens and certificates, in a directory of its own: the path of a
/// socket has 107 bytes at most.
pub(crate) struct Endpoint {
    directory: InstanceDir,
    pub(crate) path: PathBuf,
    stop: CancellationToken,
}

impl Endpoint {
    fn open(agent: &watch::Sender<Option<Arc<Agent>>>) -> Result<Self, Failure> {
        let directory = InstanceDir::of(None)?;
        let path = directory.path.join("socket");
        let failed = |error| Failure::local(format_args!("`{}`: {error}", path.display()));
        let listener = UnixListener::bind(&path).map_err(failed)?;
        let stop = CancellationToken::new();
        let identities = Identities {
            agent: agent.subscribe(),
            verifier: Checking::default(),
        };
        tokio::spawn(serve(listener, Access::of([]), identities, stop.clone()));
        Ok(Self {
            directory,
            path,
            stop,
        })
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
