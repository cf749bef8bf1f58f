use bytes::Bytes;
use serde_json::json;

use super::*;

const OAUTH: &str = "token-url=https://idp.test/oauth/token client-id=a:b scope=read";
const ANTHROPIC: &str = "federation-rule-id=r organization-id=o";

fn provider(kind: &str, settings: &str) -> Provider {
    let setting = |it: &str| {
        let (name, value) = it.split_once('=').unwrap();
        v1::ProviderSetting {
            name: name.to_owned(),
            value: value.to_owned(),
        }
    };
    let settings = settings.split(' ').map(setting).collect();
    Provider::new(
        &v1::Provider {
            kind: kind.to_owned(),
            settings,
        },
        b"c d",
        "test",
    )
    .unwrap()
}

fn request(provider: &Provider) -> (HeaderMap, String) {
    let agent = "spiffe://test/triage".parse().unwrap();
    let requested = CredentialRequest {
        agent: &agent,
        narrowing: "",
        assertion: "JWT",
    };
    let (post, body) = provider
        .source
        .request(http::Request::post("/"), &requested)
        .unwrap();
    (post.headers_ref().unwrap().clone(), body)
}

/// RFC 6749 §2.3.1, §4.4.2 and §5.1.
#[test]
fn client_credentials_follow_the_rfc() {
    let (headers, body) = request(&provider("oauth", OAUTH));
    // The base64 encoding of `a%3Ab:c+d`.
    assert_eq!(headers["authorization"], "Basic YSUzQWI6Yytk");
    assert_eq!(body, "grant_type=client_credentials&scope=read");
    let seconds = |body: Value| {
        Some(
            oauth::answer(body.to_string().as_bytes())?
                .lifetime
                .as_secs(),
        )
    };
    assert_eq!(seconds(json!({ "access_token": "t" })), Some(300));
    assert_eq!(
        seconds(json!({ "access_token": "t", "expires_in": "60" })),
        Some(60)
    );
    assert_eq!(
        seconds(json!({ "access_token": "t", "token_type": "DPoP" })),
        None
    );
}

/// The fields are those of `openai/auth/_workload.py` in openai-python 3.76, and of
/// `anthropic/lib/credentials/_workload.py` and `_auth.py` in anthropic-sdk-python 2.25.
#[test]
fn federation_sends_what_the_official_sdks_send() {
    let body = |provider| serde_json::from_str::<Value>(&request(provider).1).unwrap();
    let openai = provider("openai", "identity-provider-id=i service-account-id=s");
    let expected = json!({
        "grant_type": "urn:ietf:params:oauth:grant-type:token-exchange",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "subject_token": "JWT", "identity_provider_id": "i", "service_account_id": "s",
    });
    assert_eq!(body(&openai), expected);
    let anthropic = provider("anthropic", ANTHROPIC);
    let expected = json!({
        "grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer",
        "assertion": "JWT", "federation_rule_id": "r", "organization_id": "o",
    });
    assert_eq!(body(&anthropic), expected);
    let mut headers = HeaderMap::new();
    headers.insert("anthropic-beta", "other".parse().unwrap());
    anthropic.add_headers(&mut headers);
    assert_eq!(headers["anthropic-beta"], "other,oauth-2025-04-20");
}

#[test]
fn a_refusal_quotes_the_providers_error_code_but_not_the_jwt_assertion() {
    let refusal = |status: u16| {
        let detail = format!("bad token {}", "eyJ.".repeat(50));
        let body = json!({ "error": "invalid_grant", "error_description": detail }).to_string();
        let response = Response::builder()
            .status(status)
            .header("retry-after", "7");
        provider("anthropic", ANTHROPIC).refusal(&response.body(Bytes::from(body)).unwrap())
    };
    let Refusal {
        reason, message, ..
    } = refusal(400);
    assert_eq!(reason, "PROVIDER_REFUSED");
    assert!(message.contains("invalid_grant") && !message.contains("eyJ"));
    assert_eq!(refusal(429).retry_after, Some(Duration::from_secs(7)));
}

#[test]
fn the_token_url_is_refused_in_every_spelling() {
    let oauth = provider("oauth", OAUTH);
    for path in [
        "/oauth/token",
        "/OAuth//token/",
        "/oauth/%2574oken;a",
        "/oauth/token.json",
    ] {
        assert!(oauth.check_path(path).is_err(), "{path}");
    }
    assert!(oauth.check_path("/oauth/tokens").is_ok());
}

/// The response's XML elements are those of S3's `SignatureDoesNotMatch` error.
#[test]
fn an_aws_response_reveals_neither_the_signature_nor_the_session_token() {
    let (token, signature) = ("IQoJb3JpZ2luX2VjEXAMPLE/token+0=", "f0e8bdb8".repeat(8));
    let mut answer = FetchedCredential::new(token.to_owned(), Duration::from_secs(86_400)).unwrap();
    answer.aws_keys = Some(aws_credential_types::Credentials::new(
        "id",
        "wJalrXUtnFEMI/K7MDENG/bPxRfiCY",
        None,
        None,
        "test",
    ));
    let issued = Issued {
        scrubber: fetch::scrubber_of(Vec::new(), &answer, metrics::Counter::noop()).unwrap(),
        answer,
        requested_at: Instant::now(),
    };
    let scrubber = issued.with_signature(&signature).unwrap().scrubber;
    let spaced: Vec<_> = token.bytes().map(|it| format!("{it:02x}")).collect();
    let echoes = [signature.as_str(), token, &spaced.join(" ")].map(str::to_owned);
    let body = |[signature, token, spaced]: [String; 3]| {
        format!(
            "<SignatureProvided>{signature}</SignatureProvided><CanonicalRequest>{token}\n\
             </CanonicalRequest><CanonicalRequestBytes>3a {spaced} 0a</CanonicalRequestBytes>"
        )
    };
    let expected = body(echoes.each_ref().map(|it| "*".repeat(it.len())));
    let text = Bytes::from(body(echoes));
    for size in 1..=text.len() {
        let (mut held, mut output) = (crate::scrub::Held::new(), Vec::new());
        for chunk in text.chunks(size) {
            output.extend(scrubber.chunk(&mut held, text.slice_ref(chunk), false));
        }
        output.extend(scrubber.chunk(&mut held, Bytes::new(), true));
        assert_eq!(String::from_utf8(output).unwrap(), expected, "{size}");
    }
    let mut headers = HeaderMap::new();
    headers.insert("x-echo", signature.parse().unwrap());
    scrubber.headers(&mut headers);
    assert_eq!(headers["x-echo"], "*".repeat(64));
}
