//! Requests to an authorization server.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{Request, header};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

/// The OAuth client to which an account's tokens were issued.
#[derive(Clone, Default, Serialize, Deserialize, Zeroize)]
pub struct OAuthClient {
    /// The client ID.
    pub id: String,
    /// Empty for a public client.
    pub secret: String,
    /// Whether the secret goes into the form, instead of Basic authentication.
    pub posts_secret: bool,
}

impl OAuthClient {
    /// A `POST` of a form, authenticated as this client (RFC 6749 §2.3.1).
    ///
    /// # Errors
    /// The URI is invalid.
    pub fn post(&self, uri: &str, pairs: &[(&str, &str)]) -> http::Result<Request<Vec<u8>>> {
        let mut request = Request::post(uri)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(pairs.iter().copied());
        if self.secret.is_empty() {
            form.append_pair("client_id", &self.id);
        } else if self.posts_secret {
            form.append_pair("client_id", &self.id)
                .append_pair("client_secret", &self.secret);
        } else {
            let encode =
                |it: &str| form_urlencoded::byte_serialize(it.as_bytes()).collect::<String>();
            let pair = Zeroizing::new(format!("{}:{}", encode(&self.id), encode(&self.secret)));
            request = request.header(
                header::AUTHORIZATION,
                format!("Basic {}", STANDARD.encode(&*pair)),
            );
        }
        request.body(form.finish().into_bytes())
    }
}

impl fmt::Debug for OAuthClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OAuthClient({})", self.id)
    }
}
