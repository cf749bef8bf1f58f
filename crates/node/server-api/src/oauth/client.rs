//! Client authentication: with a client certificate (RFC 8705), or an assertion (RFC 7523) that the client
//! or its identity provider has signed. Client secrets are not supported.

use base64::{Engine, prelude::BASE64_STANDARD};
use chancery_server_listener::caller::{Caller, Identity, refuse};
use chancery_wire::reasons::ReasonCode;
use http::header;
use tonic::{Code, Status};

use super::request::OauthRequest;

impl OauthRequest {
    /// Authenticates the OAuth client, and authorizes it for the gRPC method `method`.
    pub(super) async fn client(&mut self, method: &'static str) -> Result<Caller, Status> {
        let id = self.authenticate().await?;
        self.authorize(method, id).await
    }

    /// Requires a valid client assertion or a client certificate, and refuses client secrets.
    /// Returns the client ID, if one was sent.
    pub(crate) async fn authenticate(&mut self) -> Result<Option<String>, Status> {
        let basic = self.basic()?;
        let (basic_id, password) = basic.unzip();
        let password = self.form.take("client_secret").or(password);
        if password.is_some_and(|password| !password.is_empty()) {
            return Err(invalid_client(
                "the client sent a password (client secret), but this server does not support \
                 passwords",
                "authenticate with a registered key: use a client certificate or a client \
                 assertion (private_key_jwt)",
            ));
        }
        let id = self.form.take("client_id").or(basic_id);
        self.connection.asserted = self.asserted_key(id.as_deref()).await?;
        if self.connection.asserted.is_none() && self.connection.proved.is_none() {
            return Err(invalid_client(
                "the client did not authenticate",
                "connect with a client certificate whose key is registered, or send a client \
                 assertion (private_key_jwt)",
            ));
        }
        Ok(id)
    }

    /// Authenticates a workload by its identity provider's token.
    pub(super) async fn enrol(&mut self, token: &str) -> Result<(), Status> {
        let tokens = &self.context.provider_tokens;
        self.until =
            (tokens.enrolled_by_token(&self.caller, &mut self.connection, token.trim())).await?;
        Ok(())
    }

    /// Authorizes the authenticated client for a gRPC method, and checks that `id`, if given, names
    /// that client.
    pub(crate) async fn authorize(
        &self,
        method: &'static str,
        id: Option<String>,
    ) -> Result<Caller, Status> {
        let caller = (self.caller).authorized_for(method, &self.connection, &self.headers);
        let caller = caller.await?;
        match id {
            Some(id) if !self.is_named(&caller.identity, &id) => Err(invalid_client(
                format!(
                    "the client ID is `{}`, but the client's key belongs to {}",
                    id.escape_default(),
                    caller.identity
                ),
                "omit `client_id`, or set it to the identity that the key belongs to",
            )),
            _ => Ok(caller),
        }
    }

    /// Whether the request has client authentication, in addition to its grant.
    pub(super) async fn has_client(&self) -> Result<bool, Status> {
        if self.form.has("client_assertion") {
            return Ok(true);
        }
        let Some(key) = self.connection.account() else {
            return Ok(false);
        };
        let directory = self.context.replica.consensus.directory();
        let owner = self.context.replica.find(|| directory.principal(&key));
        Ok(owner.await?.is_some())
    }

    /// Whether the client may call itself `id`.
    fn is_named(&self, identity: &Identity, id: &str) -> bool {
        match identity {
            Identity::Anyone | Identity::Person { .. } => false,
            Identity::Operator { name, .. } | Identity::Service { name } => name.as_str() == id,
            Identity::Agent { id: agent, .. } => self.context.replica.is_agent_named(agent, id),
        }
    }

    /// Name and password in `Authorization: Basic`.
    fn basic(&self) -> Result<Option<(String, String)>, Status> {
        let Some(value) = self.headers.get(header::AUTHORIZATION) else {
            return Ok(None);
        };
        let decoded = value.to_str().ok().and_then(|value| {
            let (scheme, encoded) = value.split_once(' ')?;
            let encoded = scheme
                .eq_ignore_ascii_case("basic")
                .then(|| encoded.trim())?;
            let text = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
            // No client has a password, and some send a SPIFFE ID as it is, whose colons are not escaped.
            let (id, password) = match text.strip_suffix(':') {
                Some(id) => (id, ""),
                None => text.split_once(':')?,
            };
            Some((unescaped(id), unescaped(password)))
        });
        decoded.map(Some).ok_or_else(|| {
            invalid_client(
                "the `Authorization` header cannot be parsed",
                "omit the `Authorization` header: clients authenticate with a key, and can send \
                 `client_id` in the form",
            )
        })
    }
}

/// Form-decodes the name or password of `Basic` credentials (RFC 6749 §2.3.1).
fn unescaped(text: &str) -> String {
    let mut pairs = form_urlencoded::parse(text.as_bytes());
    pairs
        .next()
        .map_or_else(String::new, |(name, _)| name.into_owned())
}

pub(super) fn invalid_client(message: impl Into<String>, remedy: &str) -> Status {
    refuse(
        Code::Unauthenticated,
        ReasonCode::INVALID_CLIENT,
        message,
        remedy,
    )
}
