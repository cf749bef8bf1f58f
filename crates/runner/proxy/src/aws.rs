//! Requests of AWS SDKs. They sign with placeholder keys, and the gateway signs again.

use chancery_client::reasons::ReasonCode;
use chancery_connection::{REASON_HEADER, Refusal, Target, provider::AWS_SCOPE_HEADER};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt;
use serde_json::Value;

use crate::{
    body::{Body, full},
    credentials::RunSecret,
};

/// The `Credential` of a Signature Version 4 `Authorization` header.
struct Scope<'a> {
    key_id: &'a str,
    region: &'a str,
    service: &'a str,
}

impl<'a> Scope<'a> {
    fn parse(headers: &'a HeaderMap) -> Option<Self> {
        let text = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
        let mut fields = text.strip_prefix("AWS4-HMAC-SHA256 ")?.split(',');
        let credential = fields.find_map(|it| it.trim().strip_prefix("Credential="))?;
        match credential.split('/').collect::<Vec<_>>()[..] {
            [key_id, _date, region, service, "aws4_request"] => Some(Self {
                key_id,
                region,
                service,
            }),
            _ => None,
        }
    }
}

/// Adds the header that tells the gateway for which region and service to sign.
///
/// # Errors
/// The request is signed with another key, or in a way that the gateway cannot repeat.
pub(crate) fn pass_scope(
    secret: &RunSecret,
    headers: &mut HeaderMap,
    target: Target<'_>,
) -> Result<(), Refusal> {
    let unsupported = |why| {
        Refusal::new(
            StatusCode::BAD_REQUEST,
            ReasonCode::UNSUPPORTED_AWS_REQUEST,
            why,
        )
    };
    let is_presigned = target
        .query()
        .unwrap_or_default()
        .split(['&', '='])
        .any(|it| {
            it.eq_ignore_ascii_case("X-Amz-Credential") || it.eq_ignore_ascii_case("AWSAccessKeyId")
        });
    if is_presigned {
        return Err(unsupported(
            "a presigned URL cannot be used, because the program has only placeholder keys: make \
             the call with the SDK instead",
        ));
    }
    let Some(scope) = Scope::parse(headers) else {
        return match headers.get(header::AUTHORIZATION) {
            Some(it) if it.as_bytes().starts_with(b"AWS") => Err(unsupported(
                "only Signature Version 4 is supported, and not 2 or 4A: use a regional endpoint",
            )),
            _ => Ok(()),
        };
    };
    if secret.tag_in(scope.key_id).is_none() {
        let message = "the request is signed with an AWS key that is not this run's placeholder: \
                       let the SDK take its keys from the environment, without a profile";
        return Err(Refusal::new(
            StatusCode::FORBIDDEN,
            ReasonCode::FOREIGN_CREDENTIAL,
            message,
        ));
    }
    let scope = HeaderValue::try_from(format!("{}/{}", scope.region, scope.service));
    let scope = scope.map_err(|_| unsupported("the signature's region or service is invalid"))?;
    headers.insert(AWS_SCOPE_HEADER, scope);
    Ok(())
}

/// The AWS protocol of a request, which determines the error format that its SDK expects
/// (<https://smithy.io/2.0/aws/protocols/>).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    S3,
    /// The Query protocol. REST-XML services other than S3 use the same error format.
    Query,
    Cbor,
    Json,
}

impl Protocol {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let content = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
        let is_form =
            content.is_some_and(|it| it.starts_with(b"application/x-www-form-urlencoded"));
        match Scope::parse(headers).map(|it| it.service) {
            Some("s3" | "s3express" | "s3-outposts" | "s3-object-lambda") => Self::S3,
            Some("route53" | "cloudfront") => Self::Query,
            _ if headers.contains_key("smithy-protocol") => Self::Cbor,
            _ if is_form => Self::Query,
            _ => Self::Json,
        }
    }

    /// Translates a refusal from JSON. Only the proxy and gateways can send one. Any other
    /// response is returned as it is.
    pub(crate) async fn translate_refusal(self, response: Response<Body>) -> Response<Body> {
        let reason = response.headers().get(REASON_HEADER);
        let reason = reason.and_then(|it| it.to_str().ok()).map(str::to_owned);
        let Some(reason) = reason.filter(|_| self != Self::Json) else {
            return response;
        };
        let (mut head, body) = response.into_parts();
        let body = body.collect().await;
        let body = body.map(|it| it.to_bytes()).unwrap_or_default();
        if body.is_empty() {
            head.headers.remove(header::CONTENT_LENGTH);
            return Response::from_parts(head, full(body));
        }
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = json
            .get("message")
            .and_then(Value::as_str)
            .unwrap_or_default();
        let (content_type, body) = match self {
            Self::Cbor => {
                head.headers
                    .insert("smithy-protocol", HeaderValue::from_static("rpc-v2-cbor"));
                ("application/cbor", cbor_error(&reason, message))
            }
            Self::S3 => ("application/xml", xml_error(&reason, message).into_bytes()),
            _ => {
                let error = xml_error(&reason, message);
                (
                    "text/xml",
                    format!("<ErrorResponse>{error}</ErrorResponse>").into_bytes(),
                )
            }
        };
        head.headers
            .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        head.headers
            .insert(header::CONTENT_LENGTH, body.len().into());
        Response::from_parts(head, full(body.into()))
    }
}

fn xml_error(code: &str, message: &str) -> String {
    let [code, message] = [code, message].map(|it| {
        it.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    });
    format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>")
}

/// Encodes an error as a CBOR map with `__type` and `message` (RFC 8949 §3.1).
fn cbor_error(code: &str, message: &str) -> Vec<u8> {
    const MAP_OF_TWO: u8 = 0xa2;
    const TEXT_WITH_64_BIT_LENGTH: u8 = 0x7b;
    let mut bytes = vec![MAP_OF_TWO];
    for text in ["__type", code, "message", message] {
        bytes.push(TEXT_WITH_64_BIT_LENGTH);
        bytes.extend((text.len() as u64).to_be_bytes());
        bytes.extend(text.bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::refuse;

    fn signed(key_id: &str) -> HeaderMap {
        let credential = format!("{key_id}/20260101/eu-west-1/s3/aws4_request");
        let value = format!("AWS4-HMAC-SHA256 Credential={credential}, Signature=0");
        [(header::AUTHORIZATION, value.parse().unwrap())]
            .into_iter()
            .collect()
    }

    #[test]
    fn region_and_service_are_forwarded_only_for_requests_signed_with_the_placeholder_key() {
        let pass = |key_id, target| {
            let (secret, mut headers) = (RunSecret("s3cret".to_owned()), signed(key_id));
            let passed = pass_scope(&secret, &mut headers, Target::parse(target).unwrap());
            passed.map_or_else(
                |it| it.reason,
                |()| headers[AWS_SCOPE_HEADER].to_str().unwrap().to_owned(),
            )
        };
        assert_eq!(pass("s3cret", "/"), "eu-west-1/s3");
        assert_eq!(pass("AKIDEXAMPLE", "/"), "FOREIGN_CREDENTIAL");
        assert_eq!(
            pass("s3cret", "/?X-Amz-Credential=s3cret"),
            "UNSUPPORTED_AWS_REQUEST"
        );
    }

    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>
    #[tokio::test]
    async fn s3_gets_a_refusal_as_xml_with_its_status() {
        let refusal = Refusal::new(
            StatusCode::TOO_MANY_REQUESTS,
            ReasonCode::BUDGET_EXHAUSTED,
            "a < b",
        );
        let response = Protocol::of(&signed("a"))
            .translate_refusal(refuse(&refusal, None))
            .await;
        assert_eq!(response.status(), 429);
        assert_eq!(
            response.into_body().collect().await.unwrap().to_bytes(),
            "<Error><Code>BUDGET_EXHAUSTED</Code><Message>Chancery: a &lt; b</Message></Error>"
        );
    }
}
