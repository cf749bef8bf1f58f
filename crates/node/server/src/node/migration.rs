//! Migrates the data of a cluster's only node at its start, if an older release wrote it.

use std::{fs, path::Path};

use chancery_admission::InstalledNode;
use chancery_consensus::OlderData;
use chancery_files::durable::if_present;
use tracing::{info, warn};

use crate::node::serve_error::ServeError;

/// The directory with the private ES256 keys of a single node, which the migration has retired.
const PER_NODE_KEYS: &str = "lasting-issuers";

/// Makes sure that the node's data is current. A node that has older data and peers is refused.
pub(crate) async fn migrate(directory: &Path, installed: &InstalledNode) -> Result<(), ServeError> {
    let data = installed.data_directory();
    let migrating = tokio::task::spawn_blocking(move || OlderData::migrate_alone(&data));
    let migrated = (migrating.await).map_err(|error| ServeError::Fatal(error.to_string()))??;
    if let Some(migrated) = migrated {
        info!(
            from_version = migrated.from_version,
            revision = migrated.revision,
            copy = %migrated.copy.display(),
            "migrated the data of an older release; delete its copy when you no longer need it"
        );
        for warning in migrated.warnings {
            warn!("{warning}");
        }
    }
    let removed = if_present(fs::remove_dir_all(directory.join(PER_NODE_KEYS)));
    removed.map(drop).map_err(|source| ServeError::System {
        what: "access to the node's directory",
        source,
    })
}
