//! Enrols a process as an instance of an agent, using a single-use secret and a key that the
//! process generates.

use std::{fmt, ops::ControlFlow, time::Duration};

use chancery_credential::SecretHash;
use chancery_wire::v1::{self, instance_service_client::InstanceServiceClient};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{
    call::Idempotence,
    client::{Client, Config},
    clock::SystemClock,
    command::meta,
    endpoints::InvalidEndpoint,
    error::Error,
    identity::Identity,
    retry::RetryPolicy,
    version,
};

/// How long to retry an enrolment with an unknown outcome. The cluster remembers request ids for a
/// minute.
const RETRY_UNKNOWN_FOR: Duration = Duration::from_secs(50);

/// The contents of an enrolment file: the cluster's addresses and a single-use secret. An operator
/// writes this TOML file with `chancery agent secret`, and gives it to a process. The process uses
/// it to enrol as an instance of an agent.
///
/// ```no_run
/// # use chancery_client::{Enrolment, Identity};
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// let enrolment = Enrolment::parse(&std::fs::read_to_string("billing.enrolment")?)?;
/// // The key never leaves this process.
/// let client = enrolment.client(Identity::generate()?)?;
/// client.enrol(&enrolment, "batch worker 7").await?;
/// let token = client.mint_for("https://ledger.example/v1", &["ledger:read"]).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Enrolment {
    /// The SPIFFE ID of the agent.
    pub agent: String,
    /// The nodes, `host:port`, in the order of preference.
    pub endpoints: Vec<String>,
    /// The single-use secret. Only the first process to present it is enrolled.
    secret: String,
    /// The cluster's root certificate, in PEM.
    pub root: String,
}

impl Enrolment {
    /// Generates a secret for an instance of `agent`. The secret becomes usable after you send its
    /// [hash](Self::secret_hash) to the cluster in an
    /// [`AddEnrolmentRequest`](v1::AddEnrolmentRequest).
    ///
    /// # Errors
    /// If the operating system's random number generator fails.
    pub fn draw(agent: String, endpoints: Vec<String>, root: String) -> Result<Self, Error> {
        let mut bytes = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *bytes).map_err(|error| Error::Entropy(error.to_string()))?;
        let mut secret = "chancery-enrolment-".to_owned();
        for byte in *bytes {
            // Writing to a string does not fail.
            let _ = fmt::Write::write_fmt(&mut secret, format_args!("{byte:02x}"));
        }
        Ok(Self {
            agent,
            endpoints,
            secret,
            root,
        })
    }

    /// Parses the contents of an enrolment file.
    ///
    /// # Errors
    /// If a setting is missing, unknown or of the wrong type.
    pub fn parse(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text).map_err(|mut error: toml::de::Error| {
            // The error would quote the text, and the secret with it.
            error.set_input(None);
            error
        })
    }

    /// Serializes the enrolment file, including the secret.
    ///
    /// # Errors
    /// Does not fail in practice, because all fields are strings.
    pub fn text(&self) -> Result<Zeroizing<String>, toml::ser::Error> {
        toml::to_string(self).map(Zeroizing::new)
    }

    /// The hash of the secret, which is all that the cluster learns before the secret is used.
    #[must_use]
    pub fn secret_hash(&self) -> Vec<u8> {
        SecretHash::of_secret(&self.secret).as_bytes().to_vec()
    }

    /// Creates a client that authenticates with `identity`, the key of the new instance.
    ///
    /// # Errors
    /// When an endpoint or the root certificate cannot be used.
    pub fn client(&self, identity: Identity) -> Result<Client, InvalidEndpoint> {
        Client::new(Config {
            endpoints: self.endpoints.clone(),
            root: self.root.clone(),
            identity: Some(identity),
            retry: RetryPolicy::default(),
        })
        .map(|client| client.following_membership(None))
    }
}

impl fmt::Debug for Enrolment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Enrolment")
            .field("agent", &self.agent)
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

/// An enrolled instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// The SPIFFE ID of its agent.
    pub agent: String,
    /// The instance's number.
    pub number: u64,
    /// The idle timeout: the instance expires this long after its last call to a node. Any call
    /// renews it.
    pub lasts: Duration,
}

impl Client {
    /// Enrols the caller as an instance of an agent. This client's key becomes the instance's key.
    /// `description` tells operators where the instance runs. Enrolling again with the same key
    /// returns the same instance.
    ///
    /// An attempt with an unknown outcome may have consumed the secret. The client therefore
    /// retries until it learns the outcome, for up to 50 seconds even if its deadline is shorter.
    ///
    /// # Errors
    /// [`Error::Refused`] if the secret has expired or was used with another key, or if the agent
    /// is suspended.
    pub async fn enrol(&self, enrolment: &Enrolment, description: &str) -> Result<Instance, Error> {
        // Reuse one request id: a node that has not yet applied the enrolment can recognize a retry
        // only by that id.
        let request = v1::EnrolRequest {
            meta: meta("")?,
            secret: enrolment.secret.clone(),
            description: description.to_owned(),
        };
        let enrol = |attempt| {
            let request = request.clone();
            async move { InstanceServiceClient::new(attempt).enrol(request).await }
        };
        let (began, deadline) = (SystemClock::boot(), self.retry().deadline);
        let waits = |error: &Error| {
            let limit = match error {
                Error::Unknown { .. } => deadline.max(RETRY_UNKNOWN_FOR),
                _ => deadline,
            };
            if SystemClock::boot().since(began).unwrap_or_default() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let answer: v1::EnrolResponse = self
            .call_until_answered(Idempotence::Repeatable, enrol, waits)
            .await?;
        let instance = answer.instance.unwrap_or_default();
        let lasts = instance.ends_in.and_then(|span| span.try_into().ok());
        Ok(Instance {
            agent: answer.agent,
            number: instance.number,
            lasts: lasts.unwrap_or_default(),
        })
    }

    /// Announces that this program continues as an instance whose key an earlier run stored. Before
    /// the call, store this run's number and the [request id](crate::draw_request_id) next to the
    /// key. Retry with the same values until you get a response.
    ///
    /// # Errors
    /// [`Error::Refused`] with `KEY_COPIED` if another program is using the same key.
    pub async fn begin_run(&self, request: &v1::BeginRunRequest) -> Result<(), Error> {
        let answer = self.call(Idempotence::Repeatable, |attempt| {
            let request = request.clone();
            async move { InstanceServiceClient::new(attempt).begin_run(request).await }
        });
        if !answer.await?.exclusive && !request.exclusive_sha256.is_empty() {
            let what = "the node did not give this process exclusive use of the instance's key";
            return Err(Error::Refused(version::too_old(what)));
        }
        Ok(())
    }

    /// Removes an instance. Its key is no longer accepted, and its tokens are revoked. An instance
    /// may remove itself when it has finished.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn end_instance(&self, number: u64, reason: &str) -> Result<(), Error> {
        let request = v1::EndInstanceRequest { meta: None, number };
        self.remove_instance(request).reason(reason).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use chancery_wire::v1::instance_service_server::{InstanceService, InstanceServiceServer};
    use parking_lot::Mutex;
    use tonic::{Request, Response, Status, service::Routes};

    use super::*;
    use crate::fake_node::FakeNode;

    /// A mock instance service that fails the first `LOST` enrolments, as if the responses were
    /// lost.
    #[derive(Clone, Default)]
    struct LossyInstances {
        /// The request ids of all attempts.
        tries: Arc<Mutex<Vec<Vec<u8>>>>,
    }

    /// How many enrolment attempts the mock fails: more than fit into the client's deadline.
    const LOST: usize = 10;

    #[tonic::async_trait]
    impl InstanceService for LossyInstances {
        async fn enrol(
            &self,
            request: Request<v1::EnrolRequest>,
        ) -> Result<Response<v1::EnrolResponse>, Status> {
            let meta = request.into_inner().meta.unwrap();
            let mut tries = self.tries.lock();
            tries.push(meta.request_id.unwrap().random);
            if tries.len() <= LOST {
                return Err(Status::unavailable("connection reset"));
            }
            Ok(Response::new(v1::EnrolResponse::default()))
        }

        async fn enrol_by_platform(
            &self,
            _: Request<v1::EnrolByPlatformRequest>,
        ) -> Result<Response<v1::EnrolResponse>, Status> {
            Err(Status::unimplemented("not mocked"))
        }

        async fn add_enrolment(
            &self,
            _: Request<v1::AddEnrolmentRequest>,
        ) -> Result<Response<v1::AddEnrolmentResponse>, Status> {
            Err(Status::unimplemented("not mocked"))
        }

        async fn list(
            &self,
            _: Request<v1::ListInstancesRequest>,
        ) -> Result<Response<v1::ListInstancesResponse>, Status> {
            Err(Status::unimplemented("not mocked"))
        }

        async fn begin_run(
            &self,
            _: Request<v1::BeginRunRequest>,
        ) -> Result<Response<v1::BeginRunResponse>, Status> {
            Err(Status::unimplemented("not mocked"))
        }

        async fn confirm_person(
            &self,
            _: Request<v1::ConfirmPersonRequest>,
        ) -> Result<Response<v1::ConfirmPersonResponse>, Status> {
            Err(Status::unimplemented("not mocked"))
        }

        async fn expose_key(
            &self,
            _: Request<v1::ExposeKeyRequest>,
        ) -> Result<Response<v1::ExposeKeyResponse>, Status> {
            Err(Status::unimplemented("not mocked"))
        }

        async fn end(
            &self,
            _: Request<v1::EndInstanceRequest>,
        ) -> Result<Response<v1::EndInstanceResponse>, Status> {
            Err(Status::unimplemented("not mocked"))
        }
    }

    #[tokio::test]
    async fn an_enrolment_with_an_unknown_outcome_is_retried_with_the_same_request_id() {
        let node = LossyInstances::default();
        let retry = RetryPolicy {
            deadline: Duration::from_millis(30),
            ..RetryPolicy::default()
        };
        let routes = Routes::new(InstanceServiceServer::new(node.clone()));
        let client = FakeNode::serve(routes).client(retry);
        client.enrol(&drawn(), "a pod").await.unwrap();
        let tries = node.tries.lock();
        let ids: BTreeSet<_> = tries.iter().collect();
        // The mock loses its first `LOST` responses, so at least one more try is needed. The exact
        // count varies, because later tries can also time out on a slow machine.
        assert!(tries.len() > LOST);
        assert_eq!(ids.len(), 1);
    }

    fn drawn() -> Enrolment {
        let agent = "spiffe://example.org/billing".to_owned();
        Enrolment::draw(agent, vec!["n1:7411".to_owned()], "root".to_owned()).unwrap()
    }

    #[test]
    fn the_secret_is_in_the_enrolment_file_but_not_in_debug_or_error_output() {
        let enrolment = drawn();
        let text = enrolment.text().unwrap();
        assert_eq!(Enrolment::parse(&text).unwrap(), enrolment);
        assert!(text.contains(&enrolment.secret));
        assert!(!format!("{enrolment:?}").contains(&enrolment.secret));
        assert_ne!(drawn().secret_hash(), enrolment.secret_hash());
        let damaged = text.replace("root = ", "rood = ");
        let error = Enrolment::parse(&damaged).unwrap_err();
        assert!(!format!("{error:?}{error}").contains(&enrolment.secret));
    }
}
