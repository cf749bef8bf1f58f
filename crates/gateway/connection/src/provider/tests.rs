use super::*;

fn checked(kind: &str, settings: &str) -> Result<Settings, InvalidProvider> {
    let setting = |it: &str| {
        let (name, value) = it.split_once('=').unwrap();
        v1::ProviderSetting {
            name: name.to_owned(),
            value: value.to_owned(),
        }
    };
    Settings::parse(&v1::Provider {
        kind: kind.to_owned(),
        settings: settings.split_whitespace().map(setting).collect(),
    })
}

#[test]
fn the_token_url_follows_from_the_settings() {
    let aws = checked(
        "aws",
        "role-arn=arn:aws:iam::123456789012:role/a region=eu-west-1",
    )
    .unwrap();
    assert_eq!(aws.token_url(), "https://sts.eu-west-1.amazonaws.com/");
    let app = "app-id=1 installation-id=7 account=acme permissions=issues:read";
    let app = checked(
        "github-app",
        &format!("{app} api-url=https://git.example/api/v3/"),
    );
    assert_eq!(
        app.unwrap().token_url(),
        "https://git.example/api/v3/app/installations/7/access_tokens"
    );
}

#[test]
fn the_error_names_the_invalid_setting() {
    for (kind, settings, expected) in [
        ("gcp", "", "choose one of aws"),
        ("aws", "region=us-east-1", "needs role-arn"),
        ("aws", "arn=x", "no setting \"arn\""),
        ("aws", "region=evil.example/", "region must look like"),
        ("aws", "region=us-east1", "region must look like"),
        (
            "aws",
            "role-arn=arn:aws:iam::12345678901:role/a",
            "role-arn must look like",
        ),
        (
            "oauth",
            "token-url=http://idp.example/token",
            "token-url must be",
        ),
        (
            "oauth",
            "token-url=https://a@idp.example/token",
            "token-url must be",
        ),
        ("oauth", "client-id=a client-id=b", "given twice"),
        ("github-app", "installation-id=7/../8", "must be a number"),
        (
            "github-app",
            "permissions=contents:all",
            "permissions must look like",
        ),
    ] {
        let error = checked(kind, settings).unwrap_err().to_string();
        assert!(error.contains(expected), "{settings}: {error}");
    }
}

#[test]
fn a_secret_that_is_not_an_rsa_key_is_refused_without_being_quoted() {
    let error = check_secret(Kind::GitHubApp, b"ghp_secret")
        .unwrap_err()
        .to_string();
    assert!(error.contains("RSA") && !error.contains("ghp_secret"));
}
