//! A service of a test, which verifies the tokens of agents.

use chancery_client::{Client, Identity, RetryPolicy, meta, v1};

use crate::{agent::AUDIENCE, cluster::Cluster};

/// A registered service.
pub struct Service {
    key: String,
    certificate: String,
}

impl Service {
    /// Creates a key and registers the service, for [`AUDIENCE`].
    ///
    /// # Panics
    /// When it is refused.
    pub async fn register(cluster: &Cluster, name: &str) -> Self {
        Self::register_for(cluster, name, vec![AUDIENCE.to_owned()]).await
    }

    /// Like [`Self::register`], but registers the service for `audiences` instead of the default
    /// audience.
    pub async fn register_for(cluster: &Cluster, name: &str, audiences: Vec<String>) -> Self {
        let identity = Identity::generate().unwrap();
        let request = v1::AddServiceRequest {
            meta: meta("a test").unwrap(),
            name: name.to_owned(),
            audiences,
            public_keys: vec![identity.public_key().to_vec()],
            ..Default::default()
        };
        let operator = cluster.operator();
        operator.add_service(request).await.unwrap();
        Self {
            key: identity.private_key_pem().to_string(),
            certificate: identity.certificate_pem(),
        }
    }

    /// Its SDK client for the nodes at `positions`, with connections of its own.
    ///
    /// # Panics
    /// When the key cannot be used.
    #[must_use]
    pub fn at(&self, cluster: &Cluster, positions: &[usize]) -> Client {
        cluster.client(positions, Some(self.identity()), RetryPolicy::default())
    }

    /// Its key and certificate.
    ///
    /// # Panics
    /// When the key cannot be used.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity::from_pem(&self.key, Some(&self.certificate)).unwrap()
    }
}
