//! As whom the endpoint answers.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use chancery_client::{Client, Error, Verifier, VerifierConfig, v1};
use tokio::sync::watch;

/// How often the cluster is asked what the agent may do. That also keeps an instance from ending.
const ASK_EVERY: Duration = Duration::from_secs(10);
/// The pause after a node did not answer. The client itself has tried for some time then.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// The identities of the endpoint. Each part of it that needs one that is missing says so.
#[derive(Clone, Debug)]
pub struct Identities {
    /// The agent whose tokens and certificates programs get. `None` until the cluster has answered. It changes
    /// when the instance enrols again, and when its grants change.
    pub agent: watch::Receiver<Option<Arc<Agent>>>,
    /// Judges the tokens and certificates that callers of a service present.
    pub verifier: Checking,
}

/// The verifier of an endpoint, from the moment that it is known to have the key of a service.
#[derive(Clone, Debug, Default)]
pub struct Checking(Arc<State>);

#[derive(Debug, Default)]
struct State {
    verifier: OnceLock<Verifier>,
    /// Profiles of which nobody has said yet whether they are those of services.
    unknown: AtomicUsize,
}

impl Checking {
    /// For so many profiles, of which one may turn out to be that of a service.
    #[must_use]
    pub fn awaited(profiles: usize) -> Self {
        Self(Arc::new(State {
            unknown: AtomicUsize::new(profiles),
            ..State::default()
        }))
    }

    /// The verifier, if there is one by now.
    #[must_use]
    pub fn get(&self) -> Option<&Verifier> {
        self.0.verifier.get()
    }

    /// Whether there may be one later.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.0.unknown.load(Ordering::Relaxed) > 0
    }

    /// Checks with this verifier from now on, unless there is one.
    pub fn begin(&self, verifier: Verifier) {
        let _ = self.0.verifier.set(verifier);
    }

    /// One of the profiles is that of an agent.
    pub fn is_not_for_one(&self) {
        self.0.unknown.fetch_sub(1, Ordering::Relaxed);
    }
}

impl From<Option<Verifier>> for Checking {
    fn from(verifier: Option<Verifier>) -> Self {
        let checking = Self::default();
        if let Some(verifier) = verifier {
            checking.begin(verifier);
        }
        checking
    }
}

/// An agent, and what the cluster last said about it.
#[derive(Debug)]
pub struct Agent {
    /// Calls as the agent.
    pub client: Client,
    /// Its name, its instance and its grants.
    pub who: v1::WhoAmIResponse,
}

impl Identities {
    /// Those of an agent, of a service or of both, whose keys stay as they are. It does not wait for the
    /// cluster. Call it within a Tokio runtime.
    #[must_use]
    pub fn of(agent: Option<Client>, service: Option<&Client>) -> Self {
        let (sender, receiver) = watch::channel(None);
        if let Some(client) = agent {
            tokio::spawn(keep_asking(client, sender));
        }
        Self {
            agent: receiver,
            verifier: service
                .map(|client| Verifier::follow(client, VerifierConfig::default()))
                .into(),
        }
    }
}

/// Asks who the agent is, until nobody wants to know.
async fn keep_asking(client: Client, sender: watch::Sender<Option<Arc<Agent>>>) {
    loop {
        let asked = tokio::select! {
            asked = who_am_i(&client) => asked,
            () = sender.closed() => return,
        };
        let pause = match asked {
            Ok(who) => {
                let (client, present) = (client.clone(), sender.borrow().clone());
                if present.is_none_or(|present| present.who != who) {
                    sender.send_replace(Some(Arc::new(Agent { client, who })));
                }
                ASK_EVERY
            }
            Err(error) => {
                tracing::warn!(%error, "the cluster does not say what the agent may do");
                ASK_AGAIN
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = sender.closed() => return,
        }
    }
}

/// Who the caller is to the cluster, and what it may mint.
pub(crate) async fn who_am_i(client: &Client) -> Result<v1::WhoAmIResponse, Error> {
    client.who_am_i(v1::WhoAmIRequest::default()).await
}
