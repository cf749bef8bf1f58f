//! What a caller says about its program in the `user-agent` header.

use chancery_credential::SecretHash;
use chancery_wire::{cluster_version, headers::RUN_PRODUCT};
use http::{HeaderMap, header};

/// The products in a request's `user-agent` header that nodes read.
#[derive(Clone, Copy)]
pub(super) struct UserAgent {
    /// The hash of the run secret, which identifies one run of a program.
    pub(super) run: Option<SecretHash>,
    /// The newest cluster version that the program knows.
    pub(super) knows_version: Option<u32>,
}

impl UserAgent {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let header = headers.get(header::USER_AGENT);
        let products = header.and_then(|it| it.to_str().ok()).unwrap_or_default();
        let secret = products
            .split(' ')
            .find_map(|it| it.strip_prefix(RUN_PRODUCT));
        Self {
            run: secret.map(SecretHash::of_secret),
            knows_version: cluster_version::declared_in(products),
        }
    }
}
