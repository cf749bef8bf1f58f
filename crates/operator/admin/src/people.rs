//! Whether a cluster knows runs for people.

use chancery_client::{Client, api};

use crate::Failure;

/// Refuses an option that a node of an earlier release would ignore or misread.
pub async fn require_support(client: &Client, what: &str) -> Result<(), Failure> {
    let settings = client
        .send(api::GetSettingsRequest::default())
        .await?
        .settings;
    match settings.and_then(|it| it.person_grace_s) {
        Some(_) => Ok(()),
        None => Err(
            Failure::refused(format_args!("{what} needs cluster version 20"))
                .next("upgrade every node, and then run `chancery cluster upgrade`"),
        ),
    }
}
