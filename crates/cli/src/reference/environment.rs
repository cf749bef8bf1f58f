//! `environment.md`: the variables of command line options, and those that the code names directly.

use std::collections::BTreeSet;

use chancery_testing::{assert_generated_section, markdown_table};
use clap::{Command, CommandFactory as _};

use super::sources::upper_snake_literals;
use crate::Chancery;

/// Variables by topic, with their meanings.
const VARIABLES: [(&str, &[(&str, &str)]); 6] = [
    (
        "Read by commands and nodes",
        &[
            (
                "CHANCERY_PROFILE",
                "The profile directory, which names the cluster and holds the caller's key. Default: `~/chancery/profile`, or else that of the personal cluster.",
            ),
            (
                "CHANCERY_ENROLMENT",
                "A file with an enrolment secret, by which a process enrols as an instance of an agent.",
            ),
            (
                "CHANCERY_PLATFORM",
                "A file from `chancery platform access`, by which a pod or CI job enrols with its identity provider's token.",
            ),
            (
                "CHANCERY_TOKEN_COMMAND",
                "With `CHANCERY_PLATFORM`: a shell command that prints the identity provider's token.",
            ),
            (
                "CHANCERY_IDLE_TIMEOUT",
                "How long a personal cluster that a command has started may be idle before it exits, such as `1h`. The default is `10m`, and `0s` means no limit. It is read when the cluster starts.",
            ),
            (
                "CHANCERY_LOG",
                "The log filter of a node, such as `info,chancery_consensus=debug`.",
            ),
            (
                "CHANCERY_LOG_FORMAT",
                "The log format of a node: `text` or `json`.",
            ),
            (
                "CHANCERY_PASSPHRASE_FILE",
                "A file whose first line is the passphrase of an encrypted private key, or the PIN of a PKCS#11 token. Without it, Chancery asks at the terminal.",
            ),
            (
                "CREDENTIALS_DIRECTORY",
                "Set by systemd. Without `CHANCERY_PASSPHRASE_FILE`, Chancery reads the passphrase from a credential in this directory.",
            ),
            ("HOME", "The directory that contains the default profile."),
            (
                "STATE_DIRECTORY",
                "Set by systemd. A client saves the cluster's members there if it cannot write to its profile.",
            ),
            (
                "JAVA_HOME",
                "A Java installation whose trust store gets the CA of an isolated run.",
            ),
            (
                "XDG_CONFIG_HOME",
                "Its `chancery` directory has saved isolation options, your recipes and the plans of `chancery run`. The default is `~/.config`.",
            ),
            (
                "XDG_STATE_HOME",
                "Its `chancery` directory has isolated agents' home directories, the journals and the history of runs, and the personal cluster. The default is `~/.local/state`.",
            ),
            (
                "XDG_RUNTIME_DIR",
                "Where `chancery agent run` creates the directory for a program's key and tokens. Ignored if it belongs to another user or is not writable.",
            ),
            (
                "KUBERNETES_SERVICE_HOST",
                "Set by Kubernetes. In a pod, Chancery accepts the group permissions that Kubernetes gives to mounted key files, and `chancery kubernetes` calls the API server at this address.",
            ),
            (
                "KUBERNETES_SERVICE_PORT",
                "Set by Kubernetes. The port of that API server.",
            ),
            (
                "KUBECONFIG",
                "If it is set, `chancery kubernetes` uses `kubectl` even in a pod.",
            ),
            (
                "CHANCERY_POD",
                "Set by the Helm chart. The name of a node's pod, for `chancery kubernetes`.",
            ),
            (
                "CHANCERY_POD_NAMESPACE",
                "Set by the Helm chart. The namespace of that pod.",
            ),
            (
                "OTEL_EXPORTER_OTLP_HEADERS",
                "Headers that a node sends to its trace collector, such as an API key: `key1=value1,key2=value2`, with percent-encoded values.",
            ),
            (
                "OTEL_EXPORTER_OTLP_TRACES_HEADERS",
                "The same headers. If set, `OTEL_EXPORTER_OTLP_HEADERS` is ignored.",
            ),
            (
                "TZ",
                "The time zone of times that you type without an offset.",
            ),
        ],
    ),
    (
        "Read by the Python, TypeScript and Java packages",
        &[
            (
                "CHANCERY_KEY",
                "A registered private key, as PEM text or a path. Without it, a package uses `CHANCERY_PLATFORM`, or else `CHANCERY_PROFILE`.",
            ),
            (
                "CHANCERY_CLIENT_ID",
                "The name of the agent that has that key.",
            ),
            (
                "CHANCERY_URL",
                "The URL of a load balancer, or the nodes' URLs with commas between them. Required with a key.",
            ),
            (
                "CHANCERY_ROOT",
                "The root certificates to trust, as PEM text or a path. With a key, the default is the system's.",
            ),
        ],
    ),
    (
        "Set for an agent's program by `chancery agent run`",
        &[
            (
                "CHANCERY_SOCKET",
                "The Unix socket of the workload agent, which the Python and TypeScript packages use. `chancery workload -- COMMAND` sets it too.",
            ),
            (
                "SPIFFE_ENDPOINT_SOCKET",
                "The same socket as a `unix://` URL, for SPIFFE libraries.",
            ),
            (
                "CHANCERY_TOKENS",
                "A directory of token files, which are renewed before they expire.",
            ),
            ("CHANCERY_TOKEN_FILE", "The first of those token files."),
            (
                "CHANCERY_CERTIFICATE",
                "The directory with the agent's X.509 certificate, if the cluster issues certificates.",
            ),
            (
                "CHANCERY_RUN",
                "With `--exclusive`: a secret that the SDK and the command line send with each call, so that a node can detect a copied key.",
            ),
        ],
    ),
    (
        "Also set by `chancery agent run` if the agent has connections",
        &[
            (
                "HTTPS_PROXY",
                "The URL of the loopback proxy, with the run's secret. Also set in lower case, and as `HTTP_PROXY` if a connection uses plain HTTP. Other hosts are tunnelled through the proxy that this variable named before.",
            ),
            (
                "NO_PROXY",
                "Loopback, the cluster's nodes, and the previous entries that cover no host of a connection. Also set in lower case.",
            ),
            (
                "NODE_USE_ENV_PROXY",
                "`1`, so that Node.js reads `HTTPS_PROXY`.",
            ),
            (
                "NODE_EXTRA_CA_CERTS",
                "A file with the previous certificates and the run's CA.",
            ),
            (
                "NPM_CONFIG_CAFILE",
                "If npm is configured with a `cafile`: a file with its certificates and the run's CA. Also set in lower case.",
            ),
            (
                "WGETRC",
                "A copy of the user's wget configuration that also trusts the run's CA.",
            ),
            ("DENO_CERT", "Like `NODE_EXTRA_CA_CERTS`."),
            (
                "SSL_CERT_FILE",
                "A file with the previous root certificates and the run's CA.",
            ),
            ("AWS_CA_BUNDLE", "Like `SSL_CERT_FILE`."),
            ("CARGO_HTTP_CAINFO", "Like `SSL_CERT_FILE`."),
            ("CURL_CA_BUNDLE", "Like `SSL_CERT_FILE`."),
            ("GIT_SSL_CAINFO", "Like `SSL_CERT_FILE`."),
            ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "Like `SSL_CERT_FILE`."),
            ("HTTPLIB2_CA_CERTS", "Like `SSL_CERT_FILE`."),
            ("NIX_SSL_CERT_FILE", "Like `SSL_CERT_FILE`."),
            ("PIP_CERT", "Like `SSL_CERT_FILE`."),
            ("REQUESTS_CA_BUNDLE", "Like `SSL_CERT_FILE`."),
        ],
    ),
    (
        "Also set by `chancery agent run` if the agent has an AWS connection",
        &[
            (
                "AWS_ACCESS_KEY_ID",
                "A placeholder, as is `AWS_SECRET_ACCESS_KEY`. `AWS_PROFILE` and the other variables that hold or lead to real credentials are removed.",
            ),
            (
                "AWS_REGION",
                "The connection's region, unless a region is set. Also set as `AWS_DEFAULT_REGION`.",
            ),
            (
                "AWS_ENDPOINT_URL_S3",
                "The region's S3 endpoint, so that buckets are named in the path. Not set if the connection has a bucket's own host.",
            ),
            ("AWS_EC2_METADATA_DISABLED", "`true`."),
            (
                "AWS_DISABLE_REQUEST_COMPRESSION",
                "`true`, because the gateway must read a form to know its action.",
            ),
            (
                "AWS_STS_REGIONAL_ENDPOINTS",
                "`regional`, unless it is set.",
            ),
            (
                "AWS_S3_US_EAST_1_REGIONAL_ENDPOINT",
                "`regional`, unless it is set.",
            ),
        ],
    ),
    (
        "Read for backups and exports in S3",
        &[
            (
                "AWS_ACCESS_KEY_ID",
                "The access key ID. Without it, the credentials come from an IAM role: `AWS_WEB_IDENTITY_TOKEN_FILE` with `AWS_ROLE_ARN` (IRSA), container credentials, or the EC2 instance profile. `~/.aws` is not read.",
            ),
            ("AWS_SECRET_ACCESS_KEY", "The secret of that access key."),
            (
                "AWS_REQUEST_CHECKSUM_CALCULATION",
                "`when_required` omits the SHA-256 checksum of each uploaded part, for a store that rejects it. A bucket with Object Lock needs the checksums.",
            ),
            (
                "AWS_SERVER_SIDE_ENCRYPTION",
                "The server-side encryption to request for uploads: `AES256` (SSE-S3), `aws:kms` (SSE-KMS) or `aws:kms:dsse`. Default: the bucket's default encryption.",
            ),
            (
                "AWS_SSE_KMS_KEY_ID",
                "The KMS key for SSE-KMS, spelled as in the bucket's policy. The account needs `kms:GenerateDataKey` for it, and for backups also `kms:Decrypt`. Default: the key that AWS manages.",
            ),
            (
                "AWS_SSE_BUCKET_KEY_ENABLED",
                "`true` requests an S3 Bucket Key for SSE-KMS.",
            ),
            (
                "AWS_SESSION_TOKEN",
                "The session token of temporary credentials.",
            ),
            (
                "AWS_REGION",
                "The bucket's region. Default: `AWS_DEFAULT_REGION`, or else `us-east-1`.",
            ),
            (
                "AWS_DEFAULT_REGION",
                "The region, if `AWS_REGION` is not set.",
            ),
            (
                "AWS_ENDPOINT_URL_S3",
                "The URL of an S3-compatible server. Default: `AWS_ENDPOINT_URL`, or else Amazon S3.",
            ),
            (
                "AWS_ENDPOINT_URL",
                "The server's URL, if `AWS_ENDPOINT_URL_S3` is not set.",
            ),
        ],
    ),
];

fn names() -> impl Iterator<Item = &'static str> {
    (VARIABLES.iter()).flat_map(|(_, variables)| variables.iter().map(|(name, _)| *name))
}

/// The options that take their value from a variable, as (variable, option).
fn options(command: &Command, found: &mut BTreeSet<(String, String)>) {
    for argument in command.get_arguments() {
        if let (Some(variable), Some(long)) = (argument.get_env(), argument.get_long()) {
            found.insert((variable.display().to_string(), format!("`--{long}`")));
        }
    }
    command.get_subcommands().for_each(|it| options(it, found));
}

#[test]
fn the_described_variables_are_those_in_the_sources() {
    let literals = upper_snake_literals(&["crates", "python/src"]);
    let unused: Vec<_> = names().filter(|it| !literals.contains(*it)).collect();
    assert!(unused.is_empty(), "{unused:?}");
    let ours = literals
        .iter()
        .filter(|name| name.starts_with("CHANCERY_") && !name.ends_with('_'));
    let missing: Vec<_> = ours
        .filter(|name| !names().any(|known| known == *name))
        .collect();
    assert!(
        missing.is_empty(),
        "describe in environment.rs: {missing:?}"
    );
}

#[test]
fn the_reference_is_current() {
    let mut found = BTreeSet::new();
    options(&Chancery::command(), &mut found);
    let mut page = String::new();
    for (title, variables) in VARIABLES {
        let rows = variables.iter().map(|(name, meaning)| {
            let overriding = found.iter().filter(|(variable, _)| variable == name);
            let overriding = overriding.map(|(_, it)| format!(" The option {it} overrides it."));
            [
                format!("`{name}`"),
                (*meaning).to_owned() + &overriding.collect::<String>(),
            ]
        });
        page += &format!(
            "\n## {title}\n{}",
            markdown_table(["Variable", "Meaning"], rows)
        );
    }
    assert_generated_section("docs/reference/environment.md", &page);
}
