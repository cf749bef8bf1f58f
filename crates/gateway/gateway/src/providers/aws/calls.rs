//! Recognizes the AWS calls that return credentials.
//!
//! Every place that can name an operation is checked, in every spelling. The service that the agent
//! claims can only make the check stricter. The lists follow the output shapes in botocore's models.

use chancery_connection::{Refusal, Target};
use http::{HeaderMap, Method, header};

use crate::{
    hygiene::{self, normalized_path, parameter_name},
    providers::credential_call,
    refusals::UNSIGNABLE,
};

/// The only operations of STS that are forwarded.
const SAFE_AT_STS: [&str; 3] = [
    "getcalleridentity",
    "getaccesskeyinfo",
    "decodeauthorizationmessage",
];
/// An operation returns credentials if it has one of these verbs and one of the [`NOUNS`].
const VERBS: [&str; 6] = ["get", "create", "reset", "request", "generate", "refresh"];
const NOUNS: &str = "credential credentials accesskey accesstoken authtoken authorizationtoken \
    sessiontoken federationtoken identitytoken bearertoken clienttoken openidtoken refreshtoken \
    sessionendpoint dataaccess computeaccess instanceaccess instanceaccessdetails loginprofile";
/// Name prefixes of further operations that return credentials.
const OPERATIONS: &str = "assume getcredentialsfor getclustercredentials getopenidtoken \
    getspacecredentials createtoken createoauth2token createpresigned createbuild initiateauth \
    admininitiateauth respondtoauthchallenge adminrespondtoauthchallenge updateloginprofile";
/// REST paths that return credentials, and are distinctive enough to refuse at every service. `*`
/// stands for one segment.
const PATHS: &str = "/v20180820/accessgrantsinstance/dataaccess /role-aliases/*/credentials \
    /clusters/*/assume-role-for-pod-identity /virtualclusters/*/endpoints/*/credentials \
    /*/farms/*/*/*/read-roles /*/farms/*/*/*/user-roles /*/farms/*/fleets/*/workers/*/fleet-roles \
    /*/farms/*/fleets/*/workers/*/queue-roles /*/microvms/*/auth-token \
    /*/microvms/*/shell-auth-token";
/// Operations and paths that return credentials only at some services, each of which is known by a
/// label of its host or by its signing name. A path may begin with the only method that does so.
const BY_SERVICE: &[(&str, &str)] = &[
    (
        "account-access account-access-runtime",
        "/access/credentials",
    ),
    ("acm", "exportcertificate"),
    ("airflow", "/clitoken/* /webtoken/*"),
    ("amplifygen3", "get/branches/api-keys/*"),
    ("amplifyuibuilder", "/tokens/* /tokens/*/refresh"),
    ("appmonetization", "/apps/*/users/*/billing-portal-sessions"),
    ("appsync", "/v1/apis/*/apikeys post/v1/apis/*/apikeys/*"),
    (
        "athena",
        "/sessions/*/endpoint /sessions/*/presigned-notebook-url",
    ),
    (
        "bedrock-agentcore",
        "/identities/*/token /identities/api-key /identities/getworkloadaccesstoken \
         /identities/getworkloadaccesstokenforjwt /identities/getworkloadaccesstokenforuserid",
    ),
    ("codeartifact", "/v1/authorization-token"),
    ("codecatalyst", "put/v1/accesstokens"),
    (
        "codepipeline",
        "getjobdetails getthirdpartyjobdetails pollforjobs",
    ),
    ("connect", "/user/federate/* /auth/code/*"),
    ("credentialbroker", "getapikey startoauthsession"),
    ("credentialbroker amazoncognito", "/oauth2/token"),
    (
        "datazone",
        "/v2/domains/*/environments/*/credentials get/v2/domains/*/connections/*",
    ),
    ("ec2 lightsail", "createkeypair getpassworddata"),
    ("emr-serverless", "/applications/*/sessions/*/endpoint"),
    (
        "iot iotsecuredtunneling",
        "/keys-and-certificate /provisioning-templates/*/provisioning-claim opentunnel \
         rotatetunnelaccesstoken",
    ),
    ("iotmanagedintegrations", "post/provisioning-profiles"),
    (
        "lightsail",
        "createcontainerserviceregistrylogin downloaddefaultkeypair \
         getrelationaldatabasemasteruserpassword",
    ),
    ("oidc sso-oauth", "/token /client/register"),
    (
        "pca-connector-scep",
        "post/challenges /challengepasswords/*",
    ),
    ("rolesanywhere", "/sessions"),
    (
        "route53domains",
        "retrievedomainauthcode transferdomaintoanotherawsaccount",
    ),
    ("route53globalresolver", "get/tokens/* post/tokens/*"),
    ("signin", "/v1/token"),
    ("ssm", "createactivation"),
    ("ssm sagemaker", "startsession resumesession"),
    ("sso awsssoportal", "/federation/credentials"),
];

/// What a request's head says about its operation.
pub(crate) struct Call {
    /// The names of the operations that the request may invoke, as lower-case letters and digits.
    operations: Vec<String>,
    /// The entries of [`BY_SERVICE`] that apply.
    of_service: Vec<&'static str>,
    is_sts: bool,
    is_credential_path: bool,
    may_have_form: bool,
    /// Whether a form in the body would be compressed, or in several parts.
    is_opaque: bool,
}

impl Call {
    pub(crate) fn new(
        host: &str,
        service: &str,
        method: &Method,
        target: Target<'_>,
        headers: &HeaderMap,
    ) -> Self {
        let has_label = |names: &[&str]| host.split('.').any(|it| names.contains(&it));
        // At S3, a path is the key of an object, and a label of the host may be the name of a
        // bucket.
        let is_s3 = has_label(&["s3", "s3-fips", "s3-accelerate", "s3-accesspoint"]);
        let is = |name: &str| {
            service.eq_ignore_ascii_case(name)
                || !is_s3 && has_label(&[name, &format!("{name}-fips")])
        };
        let (path, query) = (
            normalized_path(target.path()),
            target.query().unwrap_or_default(),
        );

        let mut operations: Vec<_> = actions(query).collect();
        let mut has_target = false;
        for (name, value) in headers {
            if hygiene::with_hyphens(name, |it| it == "x-amz-target") {
                has_target = true;
                let value = String::from_utf8_lossy(value.as_bytes());
                let names = value
                    .split(',')
                    .filter_map(|it| it.rsplit(['.', '#']).next());
                operations.extend(names.map(parameter_name));
            }
        }
        // RPC v2 has `/service/NAME/operation/OPERATION`, and some REST services have `/OPERATION`.
        let named = path.rsplit_once('/').filter(|(start, _)| {
            !is_s3 && (start.ends_with("/operation") || start.is_empty() && method == Method::POST)
        });
        operations.extend(
            named
                .and_then(|(_, it)| it.rsplit('.').next())
                .map(parameter_name),
        );

        let is_s3_session = pairs(query).any(|(name, value)| {
            name == "session"
                && (value.is_empty() || host.contains("s3") || service.starts_with("s3"))
        });
        let types = headers.get_all(header::CONTENT_TYPE).iter();
        let types: String = types
            .map(|it| String::from_utf8_lossy(it.as_bytes()).to_lowercase())
            .collect();
        let is_untyped_post = types.is_empty() && method == Method::POST;
        let may_be_query =
            types.contains("form-") || is_untyped_post || path.is_empty() && !has_target;
        let of_service = entries_of(is);
        let mut paths = PATHS.split(' ').chain(of_service.iter().copied());
        let has_path = !is_s3 && paths.any(|it| is_match(it, method, &path));
        Self {
            operations,
            of_service,
            is_sts: is("sts"),
            is_credential_path: is_s3_session || has_path,
            may_have_form: is("sts") || is("iam") || !is_s3 && may_be_query,
            is_opaque: types.contains("multipart")
                || !hygiene::has_only(headers, &header::CONTENT_ENCODING, "identity"),
        }
    }

    /// Whether a server might take the operation from the body, so that [`Self::check`] needs it.
    pub(crate) const fn may_have_form(&self) -> bool {
        self.may_have_form
    }

    pub(crate) fn check(&self, body: &[u8]) -> Result<(), Refusal> {
        let form = String::from_utf8_lossy(if self.may_have_form { body } else { b"" });
        if self.is_opaque && !form.is_empty() {
            return Err(UNSIGNABLE.because(
                "the gateway cannot read the action of a compressed or multipart form: send it \
                 URL-encoded, with AWS_DISABLE_REQUEST_COMPRESSION=true",
            ));
        }
        let mut operations = self
            .operations
            .iter()
            .cloned()
            .chain(actions(&form))
            .peekable();
        let is_allowed = match self.is_sts {
            true => operations.peek().is_some() && operations.all(|it| SAFE_AT_STS.contains(&&*it)),
            false => {
                !operations.any(|it| returns_credentials(&it) || self.of_service.contains(&&*it))
            }
        };
        match is_allowed && !self.is_credential_path {
            true => Ok(()),
            false => Err(credential_call()),
        }
    }
}

fn entries_of(is_service: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let rows = BY_SERVICE
        .iter()
        .filter(|(names, _)| names.split(' ').any(&is_service));
    rows.flat_map(|(_, entries)| entries.split(' ')).collect()
}

fn returns_credentials(operation: &str) -> bool {
    OPERATIONS.split(' ').any(|it| operation.starts_with(it))
        || VERBS.iter().any(|it| operation.starts_with(it))
            && NOUNS.split(' ').any(|it| operation.ends_with(it))
}

fn pairs(form: &str) -> impl Iterator<Item = (String, &str)> {
    let pairs = form
        .split(['&', ';'])
        .map(|it| it.split_once('=').unwrap_or((it, "")));
    pairs.map(|(name, value)| (parameter_name(name), value))
}

/// Every action of a form or a query, because servers differ in which duplicate they take.
fn actions(form: &str) -> impl Iterator<Item = String> {
    let actions = pairs(form).filter(|(name, _)| name == "action" || name == "operation");
    actions.map(|(_, value)| {
        hygiene::decoded(value)
            .chars()
            .filter(char::is_ascii_alphanumeric)
            .collect::<String>()
            .to_ascii_lowercase()
    })
}

fn is_match(pattern: &str, method: &Method, path: &str) -> bool {
    let Some((only, pattern)) = pattern.split_once('/') else {
        return false;
    };
    if !only.is_empty() && !only.eq_ignore_ascii_case(method.as_str()) {
        return false;
    }
    let mut segments = path.split('/').skip(1);
    let matches = |expected| {
        segments
            .next()
            .is_some_and(|it| expected == "*" || it == expected)
    };
    pattern.split('/').all(matches) && segments.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The request is `HOST SERVICE [METHOD]TARGET [HEADER:VALUE]…`.
    fn is_allowed(request: &str, body: &str) -> bool {
        let words: Vec<_> = request.split(' ').collect();
        let header = words[3..].iter().filter_map(|it| it.split_once(':'));
        let headers = header.map(|(name, it)| (name.parse().unwrap(), it.parse().unwrap()));
        let (method, target) = words[2].split_at(words[2].find('/').unwrap());
        let (host, target) = (
            format!("{}.amazonaws.com", words[0]),
            Target::parse(target).unwrap(),
        );
        let call = Call::new(
            &host,
            words[1],
            &method.parse().unwrap_or(Method::POST),
            target,
            &headers.collect(),
        );
        call.check(body.as_bytes()).is_ok()
    }

    /// <https://smithy.io/2.0/aws/protocols/> says where each protocol names the operation.
    #[test]
    fn a_call_that_returns_credentials_is_refused_however_it_is_written() {
        for (request, body) in [
            ("sts sts /", "Action=AssumeRole"),
            ("sts sts /", "Action=SomethingNew"),
            ("sts sts /", ""),
            ("sts s3 /x content-type:text/plain", "Action=SomethingNew"),
            (
                "sts sts /?Action=GetCallerIdentity",
                "Action=GetSessionToken",
            ),
            (
                "sts sts /",
                "Action=GetCallerIdentity&%61CTION=Get%46ederationToken",
            ),
            (
                "sts sts /?Action=GetCallerIdentity content-encoding:gzip",
                "hidden",
            ),
            ("alias s3 /", "Action=AssumeRoleWithWebIdentity"),
            ("iam s3 /?Action=CreateAccessKey", ""),
            ("redshift redshift /", "Action=GetClusterCredentialsWithIAM"),
            (
                "api.ecr s3 / x-amz-target:Registry_V20150921.GetAuthorizationToken",
                "{}",
            ),
            (
                "cognito-identity x / x-amz-target:Service.GetCredentialsForIdentity",
                "{}",
            ),
            (
                "gamelift x /service/GameLift/operation/GetComputeAuthToken",
                "",
            ),
            ("lakeformation x /GetTemporaryGlueTableCredentials", ""),
            ("portal.sso s3 /federation//Credentials/?role_name=a", ""),
            ("codeartifact x /v1/authorization%2Dtoken", ""),
            ("eks-auth x /clusters/a/assume-role-for-pod-identity", ""),
            ("bucket.s3express-usw2-az1 s3express /?session", ""),
        ] {
            assert!(!is_allowed(request, body), "{request} {body}");
        }
    }

    #[test]
    fn ordinary_calls_are_allowed_even_if_their_payload_names_a_forbidden_action() {
        for (request, body) in [
            ("sts sts /", "Action=GetCallerIdentity&Version=2011-06-15"),
            ("iam iam /", "Action=ListAccessKeys"),
            ("sts.s3 s3 /token?uploads", "Action=AssumeRole"),
            (
                "dynamodb dynamodb / x-amz-target:DynamoDB_20120810.PutItem \
                 content-type:application/x-amz-json-1.0",
                "{\"&Action=AssumeRole&\"}",
            ),
        ] {
            assert!(is_allowed(request, body), "{request} {body}");
        }
    }

    #[test]
    fn a_service_is_known_by_its_host_or_by_its_signing_name() {
        for (service, call) in [
            ("codepipeline", "/ x-amz-target:A.GetJobDetails"),
            ("codepipeline", "/ x-amz-target:A.GetThirdPartyJobDetails"),
            ("codepipeline", "/service/A/operation/PollForJobs"),
            (
                "emr-containers",
                "/virtualclusters/a/endpoints/b/credentials",
            ),
            ("bedrock-agentcore", "/identities/GetWorkloadAccessToken"),
            (
                "bedrock-agentcore",
                "/identities/GetWorkloadAccessTokenForJWT",
            ),
            (
                "bedrock-agentcore",
                "/identities/GetWorkloadAccessTokenForUserId",
            ),
            ("codecatalyst", "PUT/v1/accessTokens"),
            ("iot", "/keys-and-certificate"),
            ("iot", "/provisioning-templates/a/provisioning-claim"),
            ("iot", "/ x-amz-target:A.OpenTunnel"),
            ("iot", "/ x-amz-target:A.RotateTunnelAccessToken"),
            ("ssm", "/ x-amz-target:A.StartSession"),
            ("ssm", "/ x-amz-target:A.ResumeSession"),
            ("ssm", "/ x-amz-target:A.CreateActivation"),
            ("lightsail", "/ x-amz-target:A.DownloadDefaultKeyPair"),
            ("appsync", "/v1/apis/a/apikeys"),
            ("ec2", "/?Action=CreateKeyPair"),
            ("acm", "/ x-amz-target:A.ExportCertificate"),
            ("rolesanywhere", "/sessions"),
            ("oidc", "/token"),
            ("datazone", "GET/v2/domains/a/connections/b"),
        ] {
            for request in [format!("{service} x {call}"), format!("x {service} {call}")] {
                assert!(!is_allowed(&request, ""), "{request}");
            }
        }
    }

    #[test]
    fn a_path_or_operation_is_allowed_at_services_where_it_returns_no_credentials() {
        for request in [
            "bedrock-agent-runtime bedrock PUT/sessions/",
            "datazone datazone DELETE/v2/domains/a/connections/b",
            "a.execute-api execute-api /token",
            "a.execute-api execute-api GET/tokens/1",
            "codecatalyst codecatalyst /v1/accessTokens",
            "elasticmapreduce elasticmapreduce / x-amz-target:A.StartSession",
        ] {
            assert!(is_allowed(request, ""), "{request}");
        }
    }
}
