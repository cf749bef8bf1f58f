//! The options that describe an outside API, alone or on top of a preset.

use std::collections::BTreeMap;

use chancery_admin::{
    Failure,
    connection::{
        definition::{Definition, Upstream, presets},
        secret::is_secret_name,
    },
};
use chancery_connection::{
    ApiKind, PLAIN_HTTP_PREFIX, Target,
    provider::{Kind, aws_domain, is_aws_region},
};
use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};

/// The placeholder in a preset's hosts for the domain of the setting `region`.
const REGION: &str = "REGION.amazonaws.com";

/// The help of `connection add`, which begins with the common cases.
pub const HELP_TEMPLATE: &str = "\
Common cases (the command asks for the secret, unless you give --secret-file):
  chancery connection add openai --preset openai        # or anthropic, gemini, github, slack
  chancery connection add docs --preset mcp --url https://mcp.example.com/mcp
  chancery connection add notes --preset mcp --url https://mcp.example.com/mcp --login
  chancery connection add local --preset openai-compatible --url http://HOST:8080/v1 --no-secret
  chancery connection add billing --host api.billing.example --header 'X-Api-Key: {}'
`chancery connection presets` lists the presets. For a server at a private or loopback address,
start the gateway, or `chancery dev`, with --allow-network.

{about-with-newline}
{usage-heading} {usage}

{all-args}{after-help}";

/// The description of an API.
#[derive(Debug, Args)]
#[command(next_help_heading = "The API")]
pub struct ApiArgs {
    /// Start from the settings of a well-known API (see `chancery connection presets`). The other
    /// options override them
    #[arg(long, value_name = "NAME")]
    preset: Option<String>,
    /// Setting of the preset or its provider of credentials; repeat for more. `--help` lists
    /// the settings. They are not secret
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// URL of the MCP endpoint, or the API's base URL. Its host replaces the preset's hosts. An
    /// `http://` URL works only within a gateway's `--allow-network`
    #[arg(long, value_name = "URL", conflicts_with_all = ["hosts", "mcp_path", "base_url_path"])]
    url: Option<String>,
    /// Server that receives the secret, over TLS unless it begins with `http://`; repeat for more.
    /// Replaces the preset's hosts
    #[arg(long = "host", value_name = "HOST[:PORT]")]
    hosts: Vec<String>,
    /// Server to add to the preset's hosts; repeat for more
    #[arg(long = "add-host", value_name = "HOST[:PORT]")]
    added_hosts: Vec<String>,
    /// Send the secret in a header, with `{}` in its place: 'Authorization: Bearer {}'. Repeat for
    /// an API with several secrets, and give them in the same order, one on each line
    #[arg(long, value_name = "TEMPLATE", group = "credential")]
    header: Vec<String>,
    /// Send the secret as this user's password, with Basic authentication. If USER is '', the
    /// secret is the whole `user:password`
    #[arg(long, value_name = "USER", group = "credential")]
    basic: Option<String>,
    /// Send the secret in this query parameter
    #[arg(long, value_name = "NAME", group = "credential")]
    query: Option<String>,
    /// Send no secret. Grants, budgets and the call log still apply
    #[arg(long, group = "credential")]
    no_secret: bool,
    /// Use an OAuth account instead of a secret. The endpoints of an MCP server or a well-known
    /// provider are discovered; give those of another API with --set
    #[arg(long, conflicts_with = "no_secret")]
    pub login: bool,
    /// With --login, whose defaults to use: atlassian, auth0, entra, github, google, keycloak, okta,
    /// slack, none, or the path of a TOML file that describes another provider [default: recognized
    /// by the issuer or the host]
    #[arg(long, value_name = "NAME|PATH", requires = "login")]
    pub oauth_provider: Option<String>,
    /// Path and query of the MCP endpoint, for an MCP server. Grants then name tools, not paths
    #[arg(long, value_name = "PATH")]
    mcp_path: Option<String>,
    /// Environment variable that `agent run` sets to a placeholder key; repeat for more. Replaces
    /// the preset's variables. The name must end in `_KEY`, `_TOKEN`, `_SECRET` or `_PASSWORD`
    #[arg(long = "key-variable", value_name = "VARIABLE")]
    key_variables: Vec<String>,
    /// How the placeholder key begins, such as `sk-`, for clients that check the shape of keys
    #[arg(long, value_name = "TEXT")]
    placeholder_prefix: Option<String>,
    /// Environment variable that `agent run` sets to a local base URL, for clients that ignore
    /// proxies. The name must end in `_URL` or `_ENDPOINT`
    #[arg(long, value_name = "VARIABLE")]
    base_url_variable: Option<String>,
    /// Path that the base URL ends in, such as `/v1`
    #[arg(long, value_name = "PATH")]
    base_url_path: Option<String>,
    /// Kind of API, which decides the operations that grants can name, and whether budgets treat it as
    /// a model API [default: the preset's, or else that of --error-format or of a well-known host]
    #[arg(long, value_name = "KIND", value_parser = api_kinds())]
    api_kind: Option<ApiKind>,
    /// Format of the gateway's refusals, so that the API's clients show the message [default: that of
    /// the preset or of --api-kind]
    #[arg(long, value_name = "FORMAT", value_parser = ["openai", "anthropic", "gemini", "github", "slack", "aws", "plain"])]
    error_format: Option<String>,
}

fn api_kinds() -> impl TypedValueParser<Value = ApiKind> {
    PossibleValuesParser::new(ApiKind::ALL.map(ApiKind::name))
        .try_map(|name| name.parse::<ApiKind>())
}

impl ApiArgs {
    pub fn definition(&self) -> Result<Definition, Failure> {
        let mut api = self.preset()?;
        let preset_format = api.error_format.clone();
        if let Some(kind) = self.api_kind {
            kind.error_format().clone_into(&mut api.error_format);
        }
        api.settings = self.settings()?;
        api.no_secret = self.no_secret;
        let region = api.settings.get("region").cloned();
        if api.provider.is_empty() && is_regional(&api) {
            api.settings.remove("region");
            let has_hosts = self.url.is_some() || !self.hosts.is_empty();
            if !region.as_deref().map_or(has_hosts, is_aws_region) {
                return Err(Failure::usage("the preset needs an AWS region")
                    .next("give one, as in --set region=us-east-1"));
            }
        }
        if self.login {
            use_account(&mut api)?;
        } else {
            api.checked_provider().map_err(|why| {
                Failure::usage(why).next(
                "give each setting as --set KEY=VALUE; `chancery connection add --help` lists the \
                 presets that have settings",
            )
            })?;
        }
        if let Some(region) = &region {
            for upstream in &mut api.upstreams {
                upstream.host = upstream.host.replace(REGION, &aws_domain(region));
            }
        }
        for (field, given) in [
            (&mut api.mcp_path, &self.mcp_path),
            (&mut api.placeholder_prefix, &self.placeholder_prefix),
            (&mut api.base_url_variable, &self.base_url_variable),
            (&mut api.base_url_path, &self.base_url_path),
            (&mut api.error_format, &self.error_format),
        ] {
            if let Some(given) = given {
                field.clone_from(given);
            }
        }
        if api.error_format == "plain" {
            api.error_format.clear();
        }
        if !self.key_variables.is_empty() {
            api.key_variables.clone_from(&self.key_variables);
        }
        let mut hosts: Vec<&str> = self.hosts.iter().map(String::as_str).collect();
        if let Some(url) = &self.url {
            hosts.push(take_url(url, &mut api)?);
        }
        let is_mcp = !api.mcp_path.is_empty();
        if is_mcp && !api.base_url_variable.is_empty() && api.base_url_path.is_empty() {
            api.base_url_path.clone_from(&api.mcp_path);
        }
        api.upstreams = self.upstreams(hosts, &api.upstreams)?;
        // `--error-format` never changes the kind that a preset has.
        let implied = api.kind_with(match preset_format.as_str() {
            "" => &api.error_format,
            format => format,
        });
        let kind = self.api_kind.unwrap_or(implied);
        // Omit a kind that the error format implies.
        if kind != api.kind_with(&api.error_format) {
            api.api_kind = kind.to_string();
        }
        Ok(api)
    }

    /// Parses the `--set` options. Errors never quote a value, which may be a secret.
    fn settings(&self) -> Result<BTreeMap<String, String>, Failure> {
        let mut settings = BTreeMap::new();
        for setting in &self.settings {
            let (name, value) = setting
                .split_once('=')
                .ok_or_else(|| Failure::usage("--set takes KEY=VALUE, such as region=us-east-1"))?;
            let (name, value) = (name.trim(), value.trim());
            if settings.insert(name.to_owned(), value.to_owned()).is_some() {
                return Err(Failure::usage(format_args!("--set {name} is given twice")));
            }
        }
        Ok(settings)
    }

    fn preset(&self) -> Result<Definition, Failure> {
        let Some(name) = &self.preset else {
            return Ok(Definition::default());
        };
        let mut presets = presets().map_err(Failure::local)?;
        let preset = presets.remove(name).ok_or_else(|| {
            let names: Vec<_> = presets.into_keys().collect();
            Failure::usage(format_args!("there is no preset `{name}`")).next(format_args!(
                "use one of {}, or describe the API with --host and --header",
                names.join(", ")
            ))
        })?;
        Ok(preset.connection)
    }

    /// Builds the upstreams. A host that is not in the preset receives the secret in the same way
    /// as the preset's first host.
    fn upstreams<'a>(
        &'a self,
        mut hosts: Vec<&'a str>,
        preset: &'a [Upstream],
    ) -> Result<Vec<Upstream>, Failure> {
        if hosts.is_empty() {
            let named = preset.iter().map(|it| it.host.as_str());
            hosts.extend(named.filter(|host| !host.is_empty()));
        }
        hosts.extend(self.added_hosts.iter().map(String::as_str));
        if hosts.is_empty() {
            let next = match self.preset.as_deref() {
                Some("azure-openai") => "give --url https://RESOURCE.openai.azure.com",
                Some("openai-compatible") => "give its base URL, as in --url http://HOST:8080/v1",
                _ => {
                    "give --url or --host, or a --preset with hosts (see `chancery connection presets`)"
                }
            };
            return Err(Failure::usage("no server was given for the connection").next(next));
        }
        let given = self.placements();
        let mut upstreams = Vec::new();
        for host in hosts {
            let of_preset = preset.iter().find(|it| it.host == host).or(preset.first());
            let placements = match (given.as_slice(), of_preset) {
                ([], Some(placement)) => std::slice::from_ref(placement),
                ([], None) => {
                    return Err(
                        Failure::usage("nothing says where the secret goes in a request").next(
                            "give --header 'Authorization: Bearer {}', --basic USER, --query NAME \
                         or --no-secret",
                        ),
                    );
                }
                (given, _) => given,
            };
            upstreams.extend(placements.iter().map(|it| Upstream {
                host: host.to_owned(),
                ..it.clone()
            }));
        }
        Ok(upstreams)
    }

    /// Where the options put each secret, as upstreams without a host.
    fn placements(&self) -> Vec<Upstream> {
        let placement = |header| Upstream {
            host: String::new(),
            header,
            basic: self.basic.clone(),
            query: self.query.clone(),
        };
        match self.no_secret || self.basic.is_some() || self.query.is_some() {
            true => vec![placement(None)],
            false => self
                .header
                .iter()
                .cloned()
                .map(Some)
                .map(placement)
                .collect(),
        }
    }
}

/// Gives the API an account. Its settings are checked once discovery has completed them.
fn use_account(api: &mut Definition) -> Result<(), Failure> {
    if !matches!(Kind::named(&api.provider), None | Some(Kind::OAuth)) {
        return Err(
            Failure::usage("this preset gets its credentials without a sign-in")
                .next("leave out --login"),
        );
    }
    Kind::Account.name().clone_into(&mut api.provider);
    if api.upstreams.is_empty() {
        api.upstreams.push(Upstream {
            header: Some("Authorization: Bearer {}".to_owned()),
            ..Upstream::default()
        });
    }
    Ok(())
}

fn is_regional(api: &Definition) -> bool {
    api.upstreams.iter().any(|it| it.host.ends_with(REGION))
}

/// The settings of each preset that has some, for the help.
pub fn settings_help() -> String {
    let mut lines = vec!["Settings for --set (* is required):".to_owned()];
    for (name, preset) in presets().unwrap_or_default() {
        let Some(kind) = Kind::named(&preset.connection.provider) else {
            if is_regional(&preset.connection) {
                lines.push(format!("  --preset {name} (the secret is the API key)"));
                lines.push(format!("  * {:22}the region, such as us-east-1", "region"));
            }
            continue;
        };
        let secret = match kind {
            Kind::GitHubApp => "the secret is the App's private key",
            Kind::OAuth | Kind::Account => "the secret is the client secret",
            Kind::Aws | Kind::OpenAi | Kind::Anthropic => "no secret",
        };
        lines.push(format!("  --preset {name} ({secret})"));
        lines.extend(kind.settings().iter().map(|it| {
            let mark = if it.is_required { '*' } else { ' ' };
            format!("  {mark} {:22}{}", it.name, it.help)
        }));
    }
    lines.push("  --login (these override discovery; an empty value omits a setting)".to_owned());
    lines.extend(
        Kind::Account
            .settings()
            .iter()
            .map(|it| format!("    {:22}{}", it.name, it.help)),
    );
    lines.push(format!(
        "    {:22}the `audience` parameter, which Auth0 requires",
        "audience"
    ));
    lines.join("\n")
}

/// Stores the URL's path in `api` as its MCP path or base URL path, and returns the host. Errors do
/// not quote the URL, which may hold a secret.
fn take_url<'a>(url: &'a str, api: &mut Definition) -> Result<&'a str, Failure> {
    let secure = url.strip_prefix("https://");
    let rest = secure
        .or_else(|| url.strip_prefix(PLAIN_HTTP_PREFIX))
        .ok_or_else(|| Failure::usage("--url must begin with `https://` or `http://`"))?;
    let (_, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    // A plain HTTP host keeps its scheme.
    let host = secure.unwrap_or(url).strip_suffix(path).unwrap_or_default();
    if host.contains('@') || path.contains('?') && api.mcp_path.is_empty() {
        return Err(Failure::usage(
            "--url must have no user, and no query except for an MCP server",
        )
        .next("put the secret in --secret-file, and give --query NAME or --basic USER"));
    }
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    let target =
        Target::parse(&path).map_err(|why| Failure::usage(format_args!("--url: {why}")))?;
    if target.query().is_some_and(may_have_secret) {
        return Err(Failure::usage(
            "the query in --url seems to have a secret, which agents could read",
        )
        .next(
            "put the secret in --secret-file, and give --query NAME. If it is not a secret, give \
             the URL as --host and --mcp-path",
        ));
    }
    if !api.mcp_path.is_empty() {
        api.mcp_path = path;
    } else if !api.base_url_variable.is_empty() {
        path.trim_end_matches('/')
            .clone_into(&mut api.base_url_path);
    } else if path != "/" {
        return Err(
            Failure::usage("the path in --url would have no effect").next(
                "add --preset mcp for an MCP server, or --base-url-variable for a base URL; grants \
             limit the paths that an agent may call",
            ),
        );
    }
    Ok(host)
}

fn may_have_secret(query: &str) -> bool {
    query
        .split('&')
        .filter_map(|it| it.split_once('='))
        .any(|(name, value)| {
            is_secret_name(name) || value.len() >= 32 && !value.contains([',', '/', '%'])
        })
}

#[cfg(test)]
mod tests;
