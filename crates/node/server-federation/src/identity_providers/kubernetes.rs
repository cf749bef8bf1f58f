//! How this node authenticates to a Kubernetes API server.

use std::path::PathBuf;

use chancery_outbound::fetch::{Fetcher, is_same_server};
use zeroize::Zeroizing;

/// The longest token that this node authenticates with, in bytes.
const MAX_TOKEN: usize = 16 * 1024;
/// The longest file of root certificates, in bytes.
const MAX_ROOTS: usize = 1024 * 1024;

/// The Kubernetes API server, and the file with this node's token for it. Both come from the node's
/// configuration: otherwise an operator who manages identity providers could redirect the token to
/// their own server.
pub struct KubernetesAccess {
    pub server: String,
    /// The file with this node's service account token, which Kubernetes rotates.
    pub token_file: PathBuf,
}

impl KubernetesAccess {
    /// Whether a URL has the host and port of the configured Kubernetes API server.
    pub(super) fn is_for(&self, url: &str) -> bool {
        is_same_server(url, &self.server)
    }

    /// An HTTPS client for the API server that trusts `roots`. If that is empty, it trusts the
    /// system's roots and the `ca.crt` beside the token file.
    pub(super) fn fetcher(&self, roots: &str) -> Result<Fetcher, String> {
        let beside = self.token_file.with_file_name("ca.crt");
        if !roots.is_empty() || !beside.exists() {
            return Fetcher::new(roots);
        }
        let roots = chancery_files::read(&beside, MAX_ROOTS);
        Fetcher::with_more_roots(&roots.map_err(|error| error.to_string())?)
    }

    /// Reads this node's current service account token from its file.
    pub fn token(&self) -> Result<Zeroizing<String>, String> {
        let text = chancery_files::read(&self.token_file, MAX_TOKEN);
        let text = Zeroizing::new(text.map_err(|error| error.to_string())?);
        Ok(Zeroizing::new(text.trim().to_owned()))
    }
}
