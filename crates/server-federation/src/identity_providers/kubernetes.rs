//! How this node authenticates to a Kubernetes API server.

use std::path::PathBuf;

use zeroize::Zeroizing;

use crate::fetch::is_same_server;

/// The longest token that this node authenticates with, bytes.
const MAX_TOKEN: usize = 16 * 1024;

/// The server, and the file of the token for it. The node's administrator names both: whoever may trust
/// platforms could otherwise have the token sent to a server of their own.
pub struct KubernetesAccess {
    pub server: String,
    /// Kubernetes replaces the file from time to time.
    pub token_file: PathBuf,
}

impl KubernetesAccess {
    /// Whether a URL is one of the server.
    pub(super) fn is_for(&self, url: &str) -> bool {
        is_same_server(url, &self.server)
    }

    /// The token as it is now.
    pub fn token(&self) -> Result<Zeroizing<String>, String> {
        let text = chancery_files::read(&self.token_file, MAX_TOKEN);
        let text = Zeroizing::new(text.map_err(|error| error.to_string())?);
        Ok(Zeroizing::new(text.trim().to_owned()))
    }
}
