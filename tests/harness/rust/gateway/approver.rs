//! An operator who answers the calls that gateways hold.

use std::time::Duration;

use chancery_client::{Client, Identity, v1};

use super::Deployment;
use crate::{cluster::long_retries, until::until};

/// The responder `anna`. The first operator may not approve the calls of runs that it has started.
#[derive(Clone)]
pub struct Approver(Client);

impl Approver {
    /// Adds the operator to the deployment.
    #[must_use]
    pub fn of(deployment: &Deployment) -> Self {
        deployment.succeed(&["operator", "key", "anna"]);
        let add = "operator add anna --role responder --public-key anna/identity.pub";
        deployment.succeed(&Vec::from_iter(add.split(' ')));
        let cluster = &deployment.cluster;
        let key = std::fs::read_to_string(cluster.path().join("anna/identity.key")).unwrap();
        let (nodes, identity) = (
            Vec::from_iter(0..cluster.nodes.len()),
            Identity::from_pem(&key, None).unwrap(),
        );
        Self(cluster.client(&nodes, Some(identity), long_retries()))
    }

    /// The calls that nobody has answered.
    pub async fn pending(&self) -> Vec<v1::HeldCall> {
        let listed = self.0.send(v1::ListHeldCallsRequest::default());
        listed.await.unwrap().calls
    }

    /// Waits until exactly one call is pending.
    pub async fn next(&self) -> v1::HeldCall {
        let only = || async { <[_; 1]>::try_from(self.pending().await).ok() };
        let [call] = until("one call was pending", only).await;
        call
    }

    /// What an approver sees of a pending call's request.
    pub async fn preview(&self, number: u64) -> String {
        until("a node had the preview", || async {
            let request = v1::ListHeldCallsRequest {
                number,
                ..Default::default()
            };
            self.0.send(request).await.unwrap().preview
        })
        .await
    }

    /// Approves a call once.
    pub async fn approve(&self, number: u64) {
        self.answer(number, true, None, "").await;
    }

    /// Approves a call's operation for ten minutes.
    pub async fn approve_for_a_time(&self, number: u64) {
        self.answer(number, true, Some(Duration::from_secs(600)), "")
            .await;
    }

    /// Declines a call.
    pub async fn decline(&self, number: u64, reason: &str) {
        self.answer(number, false, None, reason).await;
    }

    async fn answer(&self, number: u64, approve: bool, lasts: Option<Duration>, reason: &str) {
        let request = v1::AnswerHeldCallRequest {
            meta: Some(v1::CommandMeta {
                reason: reason.to_owned(),
                ..Default::default()
            }),
            number,
            approve,
            lasts: lasts.map(|it| it.try_into().unwrap()),
        };
        self.0.send(request).await.unwrap();
    }
}
