use chancery_client::v1;
use clap::Parser;

use chancery_admin::connection::definition::{credential_of, host_of, hosts_of, settings_of};

use super::*;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    api: ApiArgs,
}

fn spec(options: &str) -> Result<v1::ConnectionSpec, String> {
    let line = Line::try_parse_from(format!("add {options}").split_whitespace());
    let definition = line.map_err(|it| it.to_string())?.api.definition();
    definition.map_err(|it| it.to_text())?.spec("api")
}

fn upstreams(options: &str) -> Vec<String> {
    let shown = |it: &v1::Upstream| format!("{} {}", host_of(it), credential_of(it));
    spec(options).unwrap().upstreams.iter().map(shown).collect()
}

#[test]
fn the_kind_is_stated_only_if_the_error_format_would_imply_another() {
    let local = "--url http://llm.test:8080 --no-secret";
    for (options, stated, format) in [
        ("--preset openai-compatible", None, "openai"),
        (
            "--preset openai-compatible --error-format plain",
            Some("openai"),
            "",
        ),
        ("--preset openai-compatible --api-kind http", None, ""),
        ("--error-format github", None, "github"),
        ("--api-kind github", None, "github"),
        ("--api-kind model", Some("model"), ""),
    ] {
        let spec = spec(&format!("{options} {local}")).unwrap();
        assert_eq!(
            (spec.api_kind.as_deref(), &*spec.error_format),
            (stated, format),
            "{options}"
        );
    }
    assert!(
        spec(&format!("--api-kind mcp {local}"))
            .unwrap_err()
            .contains("MCP path")
    );
}

#[test]
fn every_preset_yields_a_valid_spec_given_its_required_settings() {
    for name in presets().unwrap().keys() {
        let settings = match name.as_str() {
            "anthropic-federation" => "federation-rule-id=r organization-id=o",
            "aws" => "role-arn=arn:aws:iam::123456789012:role/a region=us-east-1",
            "bedrock" => "region=us-east-1",
            "github-app" => "app-id=1 installation-id=2 account=a permissions=issues:read",
            "oauth" => "token-url=https://idp.example/token client-id=c",
            "openai-federation" => "identity-provider-id=i service-account-id=s",
            _ => "",
        };
        let mut options = format!("--preset {name} --add-host extra.example");
        options.extend(settings.split_whitespace().map(|it| format!(" --set {it}")));
        assert_eq!(
            spec(&options).unwrap().provider.is_none(),
            settings.is_empty() || name == "bedrock"
        );
    }
}

#[test]
fn settings_are_sorted_and_the_aws_region_is_substituted_into_host_names() {
    let aws =
        "--preset aws --set role-arn=arn:aws:iam::123456789012:role/a=b --set region=eu-west-1";
    let aws = spec(aws).unwrap();
    assert_eq!(
        hosts_of(&aws),
        ["s3.eu-west-1.amazonaws.com", "sts.eu-west-1.amazonaws.com"]
    );
    assert_eq!(
        settings_of(&aws)[4..],
        [
            "provider aws at https://sts.eu-west-1.amazonaws.com/",
            "region=eu-west-1",
            "role-arn=arn:aws:iam::123456789012:role/a=b"
        ]
    );
}

#[test]
fn a_region_selects_the_domain_of_its_partition() {
    let aws = "--preset aws --set role-arn=arn:aws-cn:iam::123456789012:role/a";
    let aws = spec(&format!("{aws} --set region=cn-north-1")).unwrap();
    assert_eq!(hosts_of(&aws)[0], "s3.cn-north-1.amazonaws.com.cn");
    assert!(settings_of(&aws)[4].ends_with("https://sts.cn-north-1.amazonaws.com.cn/"));
    let bedrock = spec("--preset bedrock --set region=eusc-de-east-1").unwrap();
    assert_eq!(
        hosts_of(&bedrock),
        ["bedrock-runtime.eusc-de-east-1.amazonaws.eu"]
    );
}

#[test]
fn a_url_may_select_plain_http_or_have_an_mcp_query() {
    assert_eq!(
        upstreams("--preset openai-compatible --url http://LLM/v1 --no-secret"),
        ["http://llm:80 no secret"]
    );
    let mcp = spec("--preset mcp --url https://a.example?tools=a/b").unwrap();
    assert_eq!(mcp.mcp_path, "/?tools=a/b");
}

#[test]
fn options_override_and_extend_a_preset() {
    assert_eq!(
        upstreams("--preset github --host github.com --add-host GHE.example:8443"),
        [
            "github.com basic x-access-token:{}",
            "ghe.example:8443 header authorization: Bearer {}"
        ]
    );
    assert_eq!(
        upstreams("--preset openai --query key"),
        ["api.openai.com query key={}"]
    );
    let other = "--preset openai --url https://llm.example/api/v2/ --key-variable LLM_KEY \
                 --error-format plain";
    let other = spec(other).unwrap();
    assert_eq!(other.key_variables, ["LLM_KEY"]);
    assert_eq!(
        (&*other.base_url_path, &*other.error_format),
        ("/api/v2", "")
    );
    let mcp = spec("--preset mcp --url https://docs.example/v1/mcp/ --base-url-variable D_URL");
    let mcp = mcp.unwrap();
    assert_eq!(
        (&*mcp.mcp_path, &*mcp.base_url_path),
        ("/v1/mcp/", "/v1/mcp/")
    );
}

#[test]
fn mistakes_are_explained_without_quoting_a_secret() {
    for (options, expected) in [
        ("", "no server"),
        ("--preset mcp", "--url"),
        ("--preset azure-openai", "--url https://RESOURCE"),
        ("--preset gitlab", "gemini, github"),
        ("--preset bedrock", "region=us-east-1"),
        ("--preset bedrock --set region=hunter2", "region=us-east-1"),
        (
            "--host a.example --no-secret --query q",
            "cannot be used with",
        ),
        ("--host a.example --header A:{} --header a:{}", "twice"),
        (
            "--preset mcp --url https://a.example/?apiKey=hunter2",
            "--query",
        ),
        ("--preset aws", "needs role-arn"),
        ("--preset aws --set hunter2", "KEY=VALUE"),
        ("--preset aws --set region=a --set region=b", "twice"),
        ("--preset oauth --set client-secret=hunter2", "no setting"),
        ("--preset openai --set key=hunter2", "with a provider"),
        ("--host a.example", "--header"),
        (
            "--host a.example --basic u --query q",
            "cannot be used with",
        ),
        ("--host https://a.example --query q", "DNS name"),
        ("--host a.example --header X-Key:hunter2", "`{}`"),
        ("--host a.example --basic user:hunter2", "password"),
        ("--host a.example --query key=hunter2", "only the name"),
        ("--preset mcp --url ftp://a.example/mcp", "https://"),
        (
            "--preset openai --url https://a.example/?k=hunter2",
            "no query",
        ),
        ("--preset mcp --url https://u:hunter2@a.example/", "no user"),
        ("--preset mcp --url https://a.example/../mcp", "segment"),
        ("--url https://a.example/v1 --query q", "no effect"),
    ] {
        let error = spec(options).unwrap_err();
        assert!(error.contains(expected), "{options}: {error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

/// `chancery run` creates a connection directly from a preset, while `connection add --preset` goes
/// through the CLI options. Both must give the same connection.
#[test]
fn a_preset_gives_the_same_connection_directly_and_through_the_cli_options() {
    let mut compared = 0;
    for (name, preset) in presets().unwrap() {
        let line = Line::parse_from(["add", "--preset", &name]);
        if let Ok(definition) = line.api.definition() {
            assert_eq!(
                definition.completed().spec("a"),
                preset.connection.completed().spec("a"),
                "{name}"
            );
            compared += 1;
        }
    }
    assert!(compared >= 5);
}
