use std::fs;

use chancery_client::v1;
use tempfile::TempDir;

use super::*;
use crate::{credentials::tag, tests::spec};

const REAL_KEY: &str = "sk-proj-0123456789abcdefghij";

struct Built(
    Environment,
    #[expect(dead_code, reason = "holds the bundles")] TempDir,
);

impl Built {
    fn new(specs: &[v1::ConnectionSpec], inherited: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let roots = directory.path().join("roots");
        fs::write(&roots, "ROOTS").unwrap();
        let roots = [("SSL_CERT_FILE", roots.to_str().unwrap())];
        let connections: Vec<_> = specs.iter().filter_map(Connection::new).collect();
        let environment = Environment::new(&Inputs {
            address: "127.0.0.1:9".parse().unwrap(),
            secret: &RunSecret("s3cret".to_owned()),
            connections: &connections,
            ca: "CA",
            nodes: &["n1.example:7411".to_owned()],
            inherited: &roots.iter().chain(inherited).copied().collect(),
            directory: directory.path(),
        });
        Self(environment.unwrap(), directory)
    }

    fn get(&self, name: &str) -> &str {
        self.0.changes[name].as_ref().unwrap().to_str().unwrap()
    }
}

fn with_variables(name: &str, keys: &[&str], base_url: &str) -> v1::ConnectionSpec {
    v1::ConnectionSpec {
        key_variables: keys.iter().map(ToString::to_string).collect(),
        placeholder_prefix: "sk-".to_owned(),
        base_url_variable: base_url.to_owned(),
        base_url_path: "/v1".to_owned(),
        ..spec(name, "api.test")
    }
}

#[test]
fn a_real_key_is_replaced_and_never_printed() {
    let inherited = [("A_KEY", REAL_KEY)];
    let built = Built::new(&[with_variables("a", &["A_KEY"], "A_URL")], &inherited);
    assert_eq!(built.get("A_KEY"), format!("sk-s3cret{}", tag("a")));
    assert_eq!(built.get("A_URL"), "http://127.0.0.1:9/api.test/v1");
    let [replaced] = &built.0.notes[..] else {
        panic!("{:?}", built.0.notes);
    };
    assert!(replaced.contains("A_KEY"));
    assert!(!built.0.notes.concat().contains("0123456789"));
    assert!(!built.0.changes.contains_key("HTTP_PROXY"));
}

#[test]
fn a_shared_key_variable_gets_a_generic_placeholder_and_a_keyless_base_url_gets_the_run_secret() {
    let specs = [
        with_variables("a", &["API_KEY"], "API_URL"),
        with_variables("b", &["API_KEY"], "API_URL"),
        with_variables("c", &[], "MCP_URL"),
    ];
    let built = Built::new(&specs, &[]);
    assert_eq!(built.get("API_KEY"), "sk-s3cret00000000");
    let url = "http://127.0.0.1:9/~s3cret/api.test/v1";
    assert_eq!((built.get("MCP_URL"), built.0.notes.len()), (url, 0));
}

#[test]
fn the_cluster_cannot_set_arbitrary_variables() {
    let names = ["LD_PRELOAD", "CHANCERY_KEY", "PATH=x:_KEY", "1_KEY"];
    let built = Built::new(&[with_variables("a", &names, "BASH_ENV")], &[]);
    for name in names.into_iter().chain(["BASH_ENV"]) {
        assert!(!built.0.changes.contains_key(name), "{name}");
    }
    assert_eq!(built.0.notes.len(), 5);
}

#[test]
fn no_proxy_keeps_nodes_and_other_hosts_but_no_host_of_a_connection() {
    let covering = "API.test,.test,*.api.test,pi.test,api.test:443,https://api.test,*";
    let inherited = [("NO_PROXY", covering), ("no_proxy", "corp.example, ::2")];
    let built = Built::new(&[spec("a", "api.test")], &inherited);
    let expected = "corp.example,::2,localhost,127.0.0.1,::1,n1.example";
    assert_eq!(
        [built.get("NO_PROXY"), built.get("no_proxy")],
        [expected; 2]
    );
    assert_eq!(built.0.changes["HTTP_PROXY"], None, "`*` had turned it off");

    let built = Built::new(&[spec("a", "127.0.0.1")], &[("NO_PROXY", "127.0.0.0/8")]);
    assert_eq!(
        built.get("NO_PROXY"),
        "localhost,::1,n1.example,127.0.0.1:9"
    );
}

#[test]
fn wget_and_npm_keep_their_configured_roots_and_trust_the_ca() {
    let home = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("company.pem", "OWN"),
        (".npmrc", "cafile=\"${HOME}/company.pem\"\n; cafile=old.pem"),
        (".wgetrc", "tries = 2\nCA-Certificate = ~/company.pem"),
    ] {
        fs::write(home.path().join(name), text).unwrap();
    }
    let built = Built::new(&[], &[("HOME", home.path().to_str().unwrap())]);
    let bundle = built.get("npm_config_cafile");
    assert_eq!(fs::read_to_string(bundle).unwrap(), "OWN\nCA");
    let wgetrc = fs::read_to_string(built.get("WGETRC")).unwrap();
    assert!(wgetrc.starts_with("tries = 2\n"));
    assert!(wgetrc.ends_with(&format!("\nca_certificate = {bundle}\n")));
}

#[test]
fn each_bundle_has_its_previous_roots_and_the_ca() {
    let own = tempfile::NamedTempFile::new().unwrap();
    fs::write(&own, "OWN").unwrap();
    let own = own.path().to_str().unwrap();
    let inherited = [("CURL_CA_BUNDLE", own), ("NODE_EXTRA_CA_CERTS", own)];
    let built = Built::new(&[], &inherited);
    for (name, expected) in [
        ("SSL_CERT_FILE", "ROOTS\nCA"),
        ("GIT_SSL_CAINFO", "ROOTS\nCA"),
        ("REQUESTS_CA_BUNDLE", "OWN\nCA"),
        ("NODE_EXTRA_CA_CERTS", "OWN\nCA"),
        ("DENO_CERT", "CA"),
    ] {
        let bundle = fs::read_to_string(built.get(name)).unwrap();
        assert_eq!(bundle, expected, "{name}");
    }
}

#[test]
fn an_aws_connection_replaces_real_credentials_and_keeps_the_region() {
    let setting = |name: &str, value: &str| v1::ProviderSetting {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    let aws = v1::ConnectionSpec {
        provider: Some(v1::Provider {
            kind: "aws".to_owned(),
            settings: vec![
                setting("region", "eu-west-1"),
                setting("role-arn", "arn:aws:iam::123456789012:role/a"),
            ],
        }),
        ..spec("aws", "s3.eu-west-1.amazonaws.com")
    };
    let built = Built::new(
        &[aws],
        &[
            ("AWS_SESSION_TOKEN", REAL_KEY),
            ("AWS_BEARER_TOKEN_BEDROCK", REAL_KEY),
            ("AWS_REGION", "us-west-2"),
        ],
    );
    assert!(built.get("AWS_ACCESS_KEY_ID").contains("s3cret"));
    assert_eq!(built.0.changes["AWS_SESSION_TOKEN"], None);
    assert_eq!(built.0.changes["AWS_BEARER_TOKEN_BEDROCK"], None);
    assert_eq!(built.get("AWS_DEFAULT_REGION"), "us-west-2");
    assert!(!built.0.changes.contains_key("AWS_REGION"));
    assert!(!built.0.notes.concat().contains(REAL_KEY));
}
