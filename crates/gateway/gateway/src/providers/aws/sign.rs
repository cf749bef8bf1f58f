//! Signs a request with Signature Version 4.

use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sigv4::{
    http_request::{
        PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
        UriPathNormalizationMode, sign,
    },
    sign::v4::SigningParams,
};
use chancery_connection::Refusal;
use http::{HeaderMap, HeaderValue, request::Parts};
use tracing::{Dispatch, dispatcher};

use crate::refusals::UNSIGNABLE;

/// The region and the service for which the agent's SDK has signed. The agent chooses both.
pub(crate) struct Scope<'a> {
    region: &'a str,
    pub(crate) service: &'a str,
}

impl<'a> Scope<'a> {
    /// Reads `REGION/SERVICE`.
    pub(crate) fn of(header: Option<&'a HeaderValue>) -> Result<Self, Refusal> {
        let is_name = |name: &str| {
            (1..=64).contains(&name.len())
                && name
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
        };
        match header.and_then(|it| it.to_str().ok()?.split_once('/')) {
            Some((region, service)) if is_name(region) && is_name(service) => {
                Ok(Self { region, service })
            }
            _ => Err(UNSIGNABLE.because(
                "the request names no region and service: sign it with the placeholder keys of \
                 `chancery agent run`, or send `Chancery-Aws-Scope: REGION/SERVICE`",
            )),
        }
    }

    /// Adds the signature and returns it. `url` has the host that is sent. `body` is used only if
    /// the request has no [`payload_hash`].
    pub(crate) fn sign(
        &self,
        keys: &Credentials,
        head: &mut Parts,
        url: &str,
        body: &[u8],
        now: SystemTime,
    ) -> Result<String, Refusal> {
        let mut settings = SigningSettings::default();
        if matches!(
            self.service,
            "s3" | "s3express" | "s3-outposts" | "s3-object-lambda"
        ) {
            settings.percent_encoding_mode = PercentEncodingMode::Single;
            settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
            settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        }
        let body = match payload_hash(&head.headers)? {
            Some(hash) => SignableBody::Precomputed(hash.to_owned()),
            None => SignableBody::Bytes(body),
        };
        let identity = keys.clone().into();
        let params = SigningParams::builder()
            .identity(&identity)
            .region(self.region);
        let params = params.name(self.service).time(now).settings(settings);
        let params = params.build().map_err(unsignable)?.into();
        let mut signed = Vec::new();
        for (name, value) in head.headers.iter().map(|(name, it)| (name.as_str(), it)) {
            if name.starts_with("x-amz") || name.starts_with("content-") || name == "range" {
                // AWS reads other bytes differently, and rejects the signature.
                let value = value.to_str().map_err(|_| {
                    UNSIGNABLE.because(format!(
                        "the header `{name:.64}` is signed, so its value must be ASCII: \
                         percent-encode it, or encode it as in RFC 2047"
                    ))
                })?;
                signed.push((name, value));
            }
        }
        let request = SignableRequest::new(head.method.as_str(), url, signed.into_iter(), body);
        let request = request.map_err(unsignable)?;
        // The library traces the canonical request, which has the session token.
        let output = dispatcher::with_default(&Dispatch::none(), || sign(request, &params));
        let (instructions, signature) = output.map_err(unsignable)?.into_parts();
        for header in instructions.into_parts().0 {
            let mut value = HeaderValue::from_str(header.value()).map_err(unsignable)?;
            value.set_sensitive(true);
            head.headers.insert(header.name(), value);
        }
        Ok(signature)
    }
}

/// The request's `x-amz-content-sha256`. With it, the body need not be read for the signature.
pub(crate) fn payload_hash(headers: &HeaderMap) -> Result<Option<&str>, Refusal> {
    let Some(value) = headers.get("x-amz-content-sha256") else {
        return Ok(None);
    };
    match value.to_str().unwrap_or_default() {
        it @ ("UNSIGNED-PAYLOAD" | "STREAMING-UNSIGNED-PAYLOAD-TRAILER") => Ok(Some(it)),
        it if it.len() == 64 && it.bytes().all(|it| it.is_ascii_hexdigit()) => Ok(Some(it)),
        _ => Err(UNSIGNABLE.because(
            "the gateway cannot sign each chunk or event of a body: turn off chunked signing, so \
             that `x-amz-content-sha256` is a hash, UNSIGNED-PAYLOAD or \
             STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        )),
    }
}

fn unsignable<E>(_: E) -> Refusal {
    UNSIGNABLE.because("the request cannot be signed: check its URL and its headers")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use http::{Request, request::Builder};

    use super::*;

    fn signature(request: Builder, path: &str, body: &[u8]) -> Result<String, Refusal> {
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let keys = Credentials::new("AKIDEXAMPLE", secret, None, None, "test");
        let request = request.header("x-amz-date", "19990101T000000Z");
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        let scope = Scope {
            region: "us-east-1",
            service: "s3",
        };
        let url = format!("https://examplebucket.s3.amazonaws.com{path}");
        let now = UNIX_EPOCH + Duration::from_secs(1_369_353_600);
        let signature = scope.sign(&keys, &mut head, &url, body, now)?;
        assert!(
            head.headers["authorization"]
                .as_bytes()
                .ends_with(signature.as_bytes())
        );
        Ok(signature)
    }

    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>
    #[test]
    fn signatures_match_the_examples_in_the_aws_documentation() {
        assert_eq!(
            signature(
                Request::get("/").header("range", "bytes=0-9"),
                "/test.txt",
                b""
            )
            .unwrap(),
            "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"
        );
        assert_eq!(
            signature(Request::get("/"), "/?lifecycle", b"").unwrap(),
            "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"
        );
    }

    #[test]
    fn signed_chunks_are_refused() {
        let request =
            Request::put("/").header("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD");
        assert!(payload_hash(request.headers_ref().unwrap()).is_err());
    }

    #[test]
    fn a_signed_header_must_be_ascii() {
        let request = Request::put("/").header("x-amz-meta-name", "é".as_bytes());
        let message = signature(request, "/a", b"").unwrap_err().message;
        assert!(message.contains("x-amz-meta-name") && message.contains("ASCII"));
    }
}
