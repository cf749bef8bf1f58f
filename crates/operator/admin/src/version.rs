//! Refuses settings that the cluster version does not support yet. An older node would silently
//! ignore them, and apply the rest of the change.

use chancery_client::{Client, api};

use crate::Failure;

/// The first cluster version with tenants, custom claims, onward rules and account claims.
pub const TENANTS_SINCE: u32 = 25;

/// Fails unless the cluster version is at least `since`. `what` names the setting that needs it.
pub async fn require(client: &Client, since: u32, what: &str) -> Result<(), Failure> {
    let status = client.send(api::StatusRequest::default()).await?;
    if status.cluster_version >= since {
        return Ok(());
    }
    Err(
        Failure::refused(format_args!("cluster version {since} is needed for {what}"))
            .with_reason("VERSION_TOO_LOW")
            .next("upgrade all nodes, and run `chancery cluster upgrade`"),
    )
}
