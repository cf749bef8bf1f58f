//! Tokens for a tenant that the agent chooses.

use chancery_credential::UnverifiedToken;
use chancery_wire::v1;

use crate::{
    client::{Client, Minted},
    error::Refusal,
    version::too_old,
};

impl Client {
    /// Returns a client that mints and exchanges tokens for `tenant`. The agent must belong to that
    /// tenant, or have `--any-tenant`. Both clients share their connections.
    ///
    /// ```no_run
    /// # use chancery_client::{Client, Error};
    /// # async fn f(client: &Client) -> Result<(), Error> {
    /// let token = client.for_tenant("acme").mint_for("https://ledger.example/v1", &["ledger:read"]).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn for_tenant(&self, tenant: &str) -> Self {
        let mut client = self.clone();
        client.tenant = Some(tenant.into());
        client
    }
}

/// Sets the client's tenant, if it has one, in a request.
pub(crate) fn request_for(tenant: Option<&str>, request: v1::MintRequest) -> v1::MintRequest {
    v1::MintRequest {
        tenant: tenant.map(str::to_owned).or(request.tenant),
        ..request
    }
}

/// Returns the minted token, or a refusal if the token is not for the requested tenant.
pub(crate) fn checked(tenant: Option<&str>, response: v1::MintResponse) -> Result<Minted, Refusal> {
    let token = || UnverifiedToken::parse(&response.token);
    match tenant.filter(|_| !token().is_ok_and(|it| it.extra_claims().tenant() == tenant)) {
        None => Ok(response.into()),
        Some(tenant) => Err(too_old(format!(
            "the node returned a token that is not for the tenant `{tenant}`"
        ))),
    }
}
