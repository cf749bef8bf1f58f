//! Requests to an authorization server.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{Request, header, request::Builder};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

/// An OAuth client's credentials. They are serialized and encrypted together with an account's
/// tokens, so do not rename the fields.
#[derive(Clone, Default, Serialize, Deserialize, Zeroize)]
pub struct OAuthClient {
    /// The client ID.
    pub id: String,
    /// Empty for a public client.
    pub secret: String,
    /// Whether the secret goes into the form, instead of Basic authentication.
    pub posts_secret: bool,
}

/// A field of a form or of a URL's query.
pub type Field<'a> = (&'a str, &'a str);

/// The OAuth grant type of a token request, with the credential that it presents.
#[derive(Clone, Copy)]
pub enum Grant<'a> {
    /// An authorization code (RFC 6749 §4.1.3), with its PKCE verifier (RFC 7636).
    AuthorizationCode {
        code: &'a str,
        redirect_uri: &'a str,
        verifier: &'a str,
    },
    /// Only the client's own credentials (RFC 6749 §4.4).
    ClientCredentials,
    /// A refresh token (RFC 6749 §6).
    RefreshToken(&'a str),
    /// The device code of the device flow (RFC 8628 §3.4).
    DeviceCode(&'a str),
    /// A JWT assertion (RFC 7523 §2.1).
    JwtBearer(&'a str),
    /// A token exchange whose subject token is a JWT (RFC 8693 §2.1).
    TokenExchange(&'a str),
}

impl<'a> Grant<'a> {
    /// The fields of the request, to which the caller may add others such as `scope`.
    pub fn form(self) -> Vec<Field<'a>> {
        let (kind, fields): (_, &[_]) = match self {
            Self::AuthorizationCode {
                code,
                redirect_uri,
                verifier,
            } => (
                "authorization_code",
                &[
                    ("code", code),
                    ("redirect_uri", redirect_uri),
                    ("code_verifier", verifier),
                ],
            ),
            Self::ClientCredentials => ("client_credentials", &[]),
            Self::RefreshToken(token) => ("refresh_token", &[("refresh_token", token)]),
            Self::DeviceCode(code) => (
                "urn:ietf:params:oauth:grant-type:device_code",
                &[("device_code", code)],
            ),
            Self::JwtBearer(jwt) => (
                "urn:ietf:params:oauth:grant-type:jwt-bearer",
                &[("assertion", jwt)],
            ),
            Self::TokenExchange(jwt) => (
                "urn:ietf:params:oauth:grant-type:token-exchange",
                &[
                    ("subject_token_type", "urn:ietf:params:oauth:token-type:jwt"),
                    ("subject_token", jwt),
                ],
            ),
        };
        [&[("grant_type", kind)], fields].concat()
    }
}

impl OAuthClient {
    /// A `POST` of a form, authenticated as this client. Fails if the URI is invalid.
    pub fn post(&self, uri: &str, fields: &[Field<'_>]) -> http::Result<Request<Vec<u8>>> {
        let (request, form) = self.authenticate(Request::post(uri), fields);
        request.body(form.into_bytes())
    }

    /// Adds this client's credentials to the request's headers or to its form (RFC 6749 §2.3.1).
    /// Returns the request and the encoded form.
    pub fn authenticate(&self, request: Builder, fields: &[Field<'_>]) -> (Builder, String) {
        let mut request = request
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(fields);
        if self.secret.is_empty() {
            form.append_pair("client_id", &self.id);
        } else if self.posts_secret {
            form.append_pair("client_id", &self.id)
                .append_pair("client_secret", &self.secret);
        } else {
            let encode =
                |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            let pair = Zeroizing::new(format!("{}:{}", encode(&self.id), encode(&self.secret)));
            request = request.header(
                header::AUTHORIZATION,
                format!("Basic {}", STANDARD.encode(&*pair)),
            );
        }
        (request, form.finish())
    }
}

impl fmt::Debug for OAuthClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OAuthClient({})", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_credentials_are_form_encoded_and_sent_in_either_the_header_or_the_form() {
        for (secret, posts_secret, header, rest) in [
            ("", false, None, "&client_id=a%3Ab"),
            ("", true, None, "&client_id=a%3Ab"),
            (
                "c+/%",
                true,
                None,
                "&client_id=a%3Ab&client_secret=c%2B%2F%25",
            ),
            ("c+/%", false, Some("a%3Ab:c%2B%2F%25"), ""),
        ] {
            let client = OAuthClient {
                id: "a:b".into(),
                secret: secret.into(),
                posts_secret,
            };
            let request = client
                .post("/", &Grant::RefreshToken("r&s").form())
                .unwrap();
            let sent = request.headers().get(header::AUTHORIZATION);
            assert_eq!(
                sent.map(|value| value.to_str().unwrap().to_owned()),
                header.map(|pair| format!("Basic {}", STANDARD.encode(pair)))
            );
            assert_eq!(
                String::from_utf8_lossy(request.body()),
                format!("grant_type=refresh_token&refresh_token=r%26s{rest}")
            );
        }
    }
}
