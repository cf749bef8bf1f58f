//! The one refusal of a node that is too old for this SDK.

use std::sync::atomic::Ordering;

use chancery_wire::{cluster_version::MIN as MIN_CLUSTER_VERSION, reasons, v1};
use tonic::{Code, Status};

use crate::{
    Client, Error, Idempotence, Refusal, error::unavailable,
    v1::cluster_service_client::ClusterServiceClient,
};

/// What to do about a node that is too old.
pub(crate) const UPGRADE_FIRST: &str = "upgrade the nodes first, and then run `chancery cluster upgrade`: see docs/operations/upgrade.md";

/// Whether the command at `path` creates or updates something. A node that is too old would ignore
/// a field that restricts it. Commands that remove access or maintain the cluster are always sent.
pub(crate) fn defines_access(path: &str) -> bool {
    const VERBS: [&str; 7] = [
        "Add",
        "BatchRegister",
        "Put",
        "Register",
        "Set",
        "Share",
        "Update",
    ];
    let method = path.rsplit('/').next().unwrap_or_default();
    method != "AddNode" && VERBS.iter().any(|verb| method.starts_with(verb))
}

impl Client {
    /// Checks that the cluster version is one that this SDK supports. Commands that create or update
    /// something do so by themselves. A client and its clones ask until the check has passed once.
    ///
    /// Only operators may read the cluster version, so the check passes for other callers.
    ///
    /// # Errors
    /// [`Error::Refused`] with `VERSION_TOO_LOW`, or [`Error::Unavailable`].
    pub async fn check_cluster_version(&self) -> Result<(), Error> {
        let is_checked = &self.endpoints().is_version_checked;
        if is_checked.load(Ordering::Relaxed) {
            return Ok(());
        }
        let status = self.call(Idempotence::Repeatable, |attempt| async move {
            let mut cluster = ClusterServiceClient::new(attempt);
            let response = cluster.status(v1::StatusRequest::default()).await?;
            let status = response.get_ref();
            match status.fresh || status.cluster_version >= MIN_CLUSTER_VERSION {
                true => Ok(response),
                false => Err(behind()),
            }
        });
        match status.await {
            Ok(status) if status.cluster_version < MIN_CLUSTER_VERSION => {
                return Err(Error::Refused(too_low(status.cluster_version.max(1))));
            }
            Ok(_) => {}
            // The caller's own request gets a more useful refusal, if it is refused too.
            Err(Error::Refused(refusal)) if refusal.code != Code::ResourceExhausted => {}
            Err(Error::Unknown { last }) => {
                return Err(Error::Unavailable {
                    last,
                    refusal: None,
                });
            }
            Err(error) => return Err(error),
        }
        is_checked.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// A node that is still replaying the log reports a version that the cluster has left behind.
fn behind() -> Status {
    unavailable(
        reasons::STALE,
        "the node cannot confirm the cluster version".to_owned(),
        "wait until the node has caught up; if it runs an old release, upgrade it",
    )
}

/// The refusal of a node that ignores, or would ignore, a part of a request.
pub(crate) fn too_old(message: impl Into<String>) -> Refusal {
    Refusal {
        remedy: UPGRADE_FIRST.to_owned(),
        ..Refusal::new(Code::FailedPrecondition, reasons::VERSION_TOO_LOW, message)
    }
}

fn too_low(version: u32) -> Refusal {
    too_old(format!(
        "the nodes are too old for this program: the cluster version is {version}, and at least \
         {MIN_CLUSTER_VERSION} is needed; nothing was changed"
    ))
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, sync::Arc, time::Duration};

    use parking_lot::Mutex;
    use tonic::{Request, Response, server::Grpc};
    use tonic_prost::ProstCodec;

    use super::*;
    use crate::{RetryPolicy, error::status_of, fake_node::FakeNode};

    /// A client of a node that reports this status and knows no other RPC, and the RPCs it got.
    fn node(cluster_version: u32, fresh: bool) -> (Client, Arc<Mutex<Vec<String>>>) {
        let received = Arc::<Mutex<Vec<String>>>::default();
        let paths = received.clone();
        let service = tower::service_fn(move |request: axum::extract::Request| {
            let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
            paths.lock().push(method.clone());
            let answer = tower::service_fn(move |_: Request<()>| {
                std::future::ready(match &*method {
                    "Status" => Ok(Response::new(v1::StatusResponse {
                        cluster_version,
                        fresh,
                        ..Default::default()
                    })),
                    _ => Err(status_of(v1::Refusal {
                        code: Code::PermissionDenied.into(),
                        reason: reasons::METHOD_NOT_IN_TABLE.to_owned(),
                        ..Default::default()
                    })),
                })
            });
            async move {
                Ok::<_, Infallible>(
                    Grpc::new(ProstCodec::default())
                        .unary(answer, request)
                        .await,
                )
            }
        });
        let routes = axum::Router::new().fallback_service(service).into();
        let retry = RetryPolicy {
            deadline: Duration::from_secs(1),
            ..RetryPolicy::default()
        };
        (FakeNode::serve(routes).client(retry), received)
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_that_is_too_old_gets_only_commands_that_remove_access_or_upgrade_it() {
        let (client, received) = node(MIN_CLUSTER_VERSION - 1, true);
        for _ in 0..2 {
            let error = client
                .send(v1::AddOwnerRequest::default())
                .await
                .unwrap_err();
            assert_eq!(error.reason(), Some(reasons::VERSION_TOO_LOW));
            assert!(error.to_string().ends_with(UPGRADE_FIRST), "{error}");
        }
        let _ = client.send(v1::SuspendRequest::default()).await;
        let _ = client.send(v1::UpgradeRequest::default()).await;
        assert_eq!(*received.lock(), ["Status", "Status", "Suspend", "Upgrade"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_supported_version_is_read_once_and_an_unknown_rpc_names_the_remedy() {
        let (client, received) = node(MIN_CLUSTER_VERSION, false);
        for _ in 0..2 {
            let error = client
                .send(v1::AddOwnerRequest::default())
                .await
                .unwrap_err();
            assert!(error.to_string().ends_with(UPGRADE_FIRST), "{error}");
        }
        assert_eq!(*received.lock(), ["Status", "AddOwner", "AddOwner"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_catching_up_does_not_decide_the_version() {
        let (client, received) = node(1, false);
        let error = client
            .send(v1::AddOwnerRequest::default())
            .await
            .unwrap_err();
        assert!(matches!(error, Error::Unavailable { .. }), "{error}");
        assert!(received.lock().iter().all(|it| it == "Status"));
    }
}
