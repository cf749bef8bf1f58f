//! The ConfigMap `chancery-join`, which carries join bundles to the pods. It holds no secret, and
//! the pods can only read it.
//!
//! ```text
//! POD.admission.json   the pod's latest join bundle
//! POD.offered          the peer key that may install that bundle; deleted once the pod has joined
//! POD.removed          the peer key of a removed node, whose volume the pod may reuse
//! ```
//!
//! A node that installed its bundle again, after losing its data, would forget its Raft votes.
//! That is why an offer is withdrawn.

use std::collections::BTreeMap;

use chancery_admin::Failure;
use serde_json::{Value, json};

use crate::{api_server::Api, stateful_set::PodName};

const PATH: &str = "configmaps/chancery-join";

/// The entries of the ConfigMap.
#[derive(Debug, Default)]
pub struct Bundles(pub BTreeMap<String, String>);

pub fn bundle_entry(pod: PodName) -> String {
    format!("{pod}.admission.json")
}

pub fn offered_entry(pod: PodName) -> String {
    format!("{pod}.offered")
}

pub fn removed_entry(pod: PodName) -> String {
    format!("{pod}.removed")
}

impl Bundles {
    pub async fn read(api: &Api) -> Result<Self, Failure> {
        let object = api.get(PATH).await?.ok_or_else(missing)?;
        let data = object.get("data").cloned().unwrap_or_else(|| json!({}));
        serde_json::from_value(data)
            .map(Self)
            .map_err(Failure::local)
    }

    /// The thumbprint of the peer key that may install this pod's join bundle, if one is offered.
    pub fn offered(&self, pod: PodName) -> Option<&str> {
        self.0.get(&offered_entry(pod)).map(String::as_str)
    }

    /// The peer key thumbprint of this pod's removed node, if the pod may reuse that node's volume.
    pub fn removed(&self, pod: PodName) -> Option<&str> {
        self.0.get(&removed_entry(pod)).map(String::as_str)
    }

    /// The pod's join bundle, if it is offered to the peer key with the thumbprint `key`.
    pub fn bundle_for(&self, pod: PodName, key: &str) -> Option<&String> {
        let bundle = self.0.get(&bundle_entry(pod));
        bundle.filter(|_| self.offered(pod) == Some(key))
    }
}

pub async fn offer(api: &Api, pod: PodName, key: &str, bundle: &str) -> Result<(), Failure> {
    set(
        api,
        json!({ bundle_entry(pod): bundle, offered_entry(pod): key }),
    )
    .await
}

pub async fn withdraw(api: &Api, pod: PodName) -> Result<(), Failure> {
    set(api, json!({ offered_entry(pod): null })).await
}

pub async fn release_volume(api: &Api, pod: PodName, key: &str) -> Result<(), Failure> {
    set(api, json!({ removed_entry(pod): key })).await
}

async fn set(api: &Api, entries: Value) -> Result<(), Failure> {
    let exists = api.patch(PATH, &json!({ "data": entries })).await?;
    exists.then_some(()).ok_or_else(missing)
}

fn missing() -> Failure {
    Failure::refused("the ConfigMap `chancery-join` does not exist")
        .next("apply this release's chart or manifests, or set --namespace")
}
