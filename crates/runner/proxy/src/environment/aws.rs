//! The variables of the AWS SDKs and the AWS CLI, if the agent has an AWS connection.

use chancery_connection::provider::{Settings, aws_domain, is_aws_region};

use super::{Environment, Inputs};
use crate::credentials::ANY_CONNECTION;

/// A fixed placeholder. Nothing verifies the program's signatures, because the gateway signs again.
const SECRET_ACCESS_KEY: &str = "ChanceryPlaceholderChanceryPlaceholder00";
/// The variable with a Bedrock API key, which SDKs prefer to other credentials.
pub(super) const BEDROCK_KEY: &str = "AWS_BEARER_TOKEN_BEDROCK";
const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
/// The variables that hold real credentials, or that lead an SDK to some.
const CREDENTIALS: [&str; 13] = [
    BEDROCK_KEY,
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// One placeholder serves every AWS connection. The first connection gives the default region.
pub(super) fn set(environment: &mut Environment, inputs: &Inputs<'_>) {
    let all = inputs.connections.iter().filter(|it| it.is_aws());
    let Some(first) = all.clone().next() else {
        return set_bedrock_region(environment, inputs);
    };
    let is_set = |name: &str| inputs.inherited.get(name).is_some();
    let removed: Vec<_> = CREDENTIALS.into_iter().filter(|it| is_set(it)).collect();
    environment
        .changes
        .extend(removed.iter().map(|it| ((*it).to_owned(), None)));
    if !removed.is_empty() {
        environment.notes.push(format!(
            "the program gets placeholder AWS keys instead of {}. The gateway signs its requests",
            removed.join(", ")
        ));
    }
    environment.set(
        "AWS_ACCESS_KEY_ID",
        inputs.secret.placeholder("CHANCERY", ANY_CONNECTION),
    );
    environment.set("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY);
    environment.set("AWS_EC2_METADATA_DISABLED", "true");
    // The gateway must read a form to know its action.
    environment.set("AWS_DISABLE_REQUEST_COMPRESSION", "true");

    let settings = first
        .spec
        .provider
        .as_ref()
        .and_then(|it| Settings::parse(it).ok());
    let region = REGIONS.iter().find_map(|it| inputs.inherited.text(it));
    let Some(region) = region.or_else(|| settings.as_ref()?.get("region")) else {
        return;
    };
    let mut defaults = vec![
        ("AWS_STS_REGIONAL_ENDPOINTS", "regional"),
        ("AWS_S3_US_EAST_1_REGIONAL_ENDPOINT", "regional"),
    ];
    defaults.extend(REGIONS.map(|name| (name, region)));
    // With an explicit endpoint, botocore puts the bucket into the path and not into the host.
    let s3 = format!("s3.{}", aws_domain(region));
    let (url, bucket_suffix) = (format!("https://{s3}"), format!(".{s3}"));
    let hosts: Vec<_> = all
        .flat_map(|it| &it.upstreams)
        .map(|(it, _)| it.to_string())
        .collect();
    if hosts.contains(&s3)
        && !hosts.iter().any(|it| it.ends_with(&bucket_suffix))
        && !is_set("AWS_ENDPOINT_URL")
    {
        defaults.push(("AWS_ENDPOINT_URL_S3", &url));
    }
    for (name, value) in defaults.into_iter().filter(|(name, _)| !is_set(name)) {
        environment.set(name, value);
    }
}

/// Makes the region of a connection with a Bedrock API key the default, so that SDKs call its host.
fn set_bedrock_region(environment: &mut Environment, inputs: &Inputs<'_>) {
    let mut hosts = (inputs.connections.iter())
        .filter(|it| it.spec.key_variables.iter().any(|name| name == BEDROCK_KEY))
        .flat_map(|it| &it.upstreams);
    let region =
        hosts.find_map(|(it, _)| it.host().split('.').skip(1).find(|it| is_aws_region(it)));
    if let Some(region) = region
        && REGIONS.iter().all(|it| inputs.inherited.get(it).is_none())
    {
        for name in REGIONS {
            environment.set(name, region);
        }
    }
}
