//! A node's configuration file. It holds only settings that are local to the node; the settings
//! that safety depends on are replicated and changed by command.
//!
//! A node's directory can be moved or copied: while `data_dir` still names the directory in which
//! `chancery node request` created the file, it means the directory that the file is in now. The
//! original directory is recorded in a comment ([`made_in`]).

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use chancery_admission::{JOIN_BUNDLE_FILE, PEER_KEY_FILE};
use chancery_calls::CallLimits;
use chancery_files::FileError;
use chancery_records::RecordLimits;
use chancery_server_listener::caller::SharedAddresses;
use serde::{Deserialize, Deserializer, de::Error as _};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::traces::TraceSettings;

/// The longest configuration that is read, in bytes.
const MAX_BYTES: usize = 1 << 20;
/// The start of the comment line that records where a configuration was created. Existing files
/// have it, so it is part of their format and must not be reworded.
const MADE_IN: &str = "# Made in ";

const REPLICA_DEFAULTS: &str = r#"
data_dir = ""
api_listen = "[::]:7411"
peer_listen = "[::]:7412"
admin_listen = "127.0.0.1:7413"
connection_max_age_seconds = 300
"#;

/// The default size limit of a pool replica's issuance log. It is small, because the voters mirror
/// the log, and keep it for longer.
const REPLICA_KEEP_BYTES: u64 = 256 << 20;

/// Why a configuration cannot be used. The operator has to correct it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("the configuration `{}` cannot be read: {source}", path.display())]
    Read {
        /// The path of the configuration file.
        path: PathBuf,
        /// An I/O error.
        source: std::io::Error,
    },
    /// The file is not text, or is too long.
    #[error(transparent)]
    Unusable(FileError),
    /// The node's directory seems to have been moved, and its configuration names the previous one.
    /// Only the operator knows which of the two holds the node's latest votes.
    #[error(
        "the node's directory seems to have been moved: `data_dir` in `{}` is `{}`, which holds no \
         node, but `{}` does",
        file.display(), named.display(), beside.display()
    )]
    Moved {
        /// The path of the configuration file.
        file: PathBuf,
        /// The directory that `data_dir` names.
        named: PathBuf,
        /// The directory of the configuration, which holds a node's files.
        beside: PathBuf,
    },
    /// The file is not valid TOML, or a key is unknown, missing or of the wrong type.
    #[error("the configuration `{}` is not valid: {why}", path.display())]
    Parse {
        /// The path of the configuration file.
        path: PathBuf,
        /// The error message, with the line number if it is known.
        why: String,
    },
    /// A value is out of its bounds.
    #[error("`{key}` is {value}: expected {expected}")]
    OutOfBounds {
        /// The name of the setting.
        key: &'static str,
        /// The configured value that is out of range.
        value: u64,
        /// The values that are allowed.
        expected: &'static str,
    },
    /// A setting other than an integer, such as a URL or a ratio, has an invalid value.
    #[error("`{key}` is `{value}`: expected {expected}")]
    Unfit {
        /// The name of the setting.
        key: &'static str,
        /// The configured value that is invalid.
        value: String,
        /// A description of the allowed values.
        expected: &'static str,
    },
    /// The address of the admin listener, which does not authenticate its clients, is not a
    /// loopback address.
    #[error(
        "`admin_listen` is {0}: this listener has no authentication, so it must use a loopback \
         address"
    )]
    AdminNotLoopback(SocketAddr),
}

/// Formats a TOML parse error as one line, with the line number and key. The parser's own message
/// spans several lines, because it quotes the source.
fn describe(error: &toml::de::Error, text: &str) -> String {
    let message = error.message().trim();
    let message = ["u16", "u32", "u64", "usize"]
        .iter()
        .fold(message.to_owned(), |it, name| {
            it.replace(&format!("expected {name}"), "expected a whole number")
        });
    // An error about a missing key has no position in the file, so it gets no line number.
    let span = error.span().filter(|span| span.end > 0);
    let Some(before) = span.and_then(|span| text.get(..span.start)) else {
        return message;
    };
    let index = before.matches('\n').count();
    let line = text.lines().nth(index).unwrap_or_default();
    match line.split_once('=') {
        Some((key, _)) => format!("line {}, `{}`: {message}", index + 1, key.trim()),
        None => format!("line {}: {message}", index + 1),
    }
}

/// A node's local configuration.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The directory of the node's keys, join bundle and databases. A relative path is relative to
    /// the file if that has a [`made_in`] comment, and otherwise to the working directory.
    pub data_dir: PathBuf,
    /// Where clients are served: gRPC and the JWKS, over TLS.
    pub api_listen: SocketAddr,
    /// Where the other nodes are served.
    pub peer_listen: SocketAddr,
    /// Where `/livez`, `/readyz` and `/metrics` are served, in plain HTTP:
    /// loopback only.
    pub admin_listen: SocketAddr,
    /// The address that serves this trust domain's bundle with the SPIFFE `https_spiffe` profile;
    /// `None` disables it.
    #[serde(default, deserialize_with = "address_if_any")]
    pub bundle_listen: Option<SocketAddr>,
    /// Threads that serve clients, 1 to 256.
    #[serde(default = "default_api_threads")]
    pub api_threads: usize,
    /// Threads for Raft, read leases and the peers, 1 to 16. They are separate from the API's
    /// threads so that signing never delays a heartbeat.
    #[serde(default = "default_raft_threads")]
    pub raft_threads: usize,
    /// Log entries between snapshots, 100 to 10 million.
    #[serde(default = "default_snapshot_every")]
    pub snapshot_every: u64,
    /// How much of the audit log is kept on this node, MiB for each of its seven classes
    /// (operators', nodes' and agents' commands, accepted and rejected, and issuance log heads), 1
    /// to 65,536.
    #[serde(default = "default_history_mib")]
    pub history_mib: u64,
    /// How long the audit log is kept on this node, in days, 1 to 3,660.
    #[serde(default = "default_history_days")]
    pub history_days: u64,
    /// How long a stopping node lets calls in progress finish, in seconds, up to 300.
    #[serde(default = "default_drain_seconds")]
    pub drain_seconds: u64,
    /// After about this many seconds, a client is asked to reconnect, so that a load balancer can
    /// move it to a newly added node. Must be 10 to 86,400, or 0 for never.
    #[serde(default)]
    pub connection_max_age_seconds: u64,
    /// Whether the node is a pool replica, which leaves the cluster when it stops.
    #[serde(skip)]
    pub is_pooled: bool,
    /// The share of this node's connections that the replicas of one service may use, 1 to 80.
    #[serde(default = "default_service_share_percent")]
    pub service_share_percent: u32,
    /// The addresses of load balancers and NAT gateways, whose callers get a larger quota.
    #[serde(default)]
    pub shared_addresses: SharedAddresses,
    /// The Kubernetes API server to which this node authenticates, to have the tokens of pods reviewed
    /// and to read the server's public keys. It sends its token to no other.
    #[serde(default = "default_kubernetes_server")]
    pub kubernetes_server: String,
    /// The file with this node's token for the Kubernetes API server. Kubernetes mounts it in a
    /// pod.
    #[serde(default = "default_kubernetes_token")]
    pub kubernetes_token: PathBuf,
    /// Whether OAuth clients may sign assertions for the endpoint that they call, as many do, and not for the
    /// issuer alone (RFC 10070).
    #[serde(default = "yes")]
    pub assertions_for_endpoints: bool,
    /// A file with a secret of at least 32 bytes. The node stores the shared ES256 signing keys under
    /// it, so that they survive a restart of all nodes. With `None`, the node uses its systemd
    /// credential or generates a file. With an empty path, the keys are only in memory.
    pub sealing_key: Option<PathBuf>,
    /// The limits on the issuance records that are kept.
    #[serde(default)]
    pub records: RecordLimits,
    /// The retention and quota of the call log.
    #[serde(default)]
    pub calls: CallLimits,
    /// Where spans of requests are sent; by default nowhere.
    #[serde(default)]
    pub traces: TraceSettings,
}

/// An address, or an empty text for none.
fn address_if_any<'de, D: Deserializer<'de>>(source: D) -> Result<Option<SocketAddr>, D::Error> {
    let text = String::deserialize(source)?;
    let address = (!text.is_empty()).then(|| text.parse().map_err(D::Error::custom));
    address.transpose()
}

fn default_api_threads() -> usize {
    std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
}

fn default_kubernetes_server() -> String {
    "https://kubernetes.default.svc".to_owned()
}

fn default_kubernetes_token() -> PathBuf {
    "/var/run/secrets/kubernetes.io/serviceaccount/token".into()
}

const fn yes() -> bool {
    true
}

const fn default_raft_threads() -> usize {
    2
}

const fn default_snapshot_every() -> u64 {
    50_000
}

const fn default_history_mib() -> u64 {
    256
}

const fn default_history_days() -> u64 {
    90
}

const fn default_service_share_percent() -> u32 {
    25
}

const fn default_drain_seconds() -> u64 {
    10
}

impl Config {
    /// Reads and checks a TOML file.
    ///
    /// # Errors
    /// Every [`ConfigError`].
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let (mut config, text) = Self::read(path)?;
        let beside = directory_of(path);
        let is_node = |directory: &Path, file| directory.join(file).exists();
        config.data_dir = match original_directory(&text) {
            Some(made) if config.data_dir == made && is_node(&beside, PEER_KEY_FILE) => beside,
            Some(_) => beside.join(&config.data_dir),
            None if is_node(&config.data_dir, JOIN_BUNDLE_FILE)
                || !is_node(&beside, JOIN_BUNDLE_FILE) =>
            {
                config.data_dir
            }
            None => {
                return Err(ConfigError::Moved {
                    file: path.to_owned(),
                    named: config.data_dir,
                    beside,
                });
            }
        };
        Ok(config)
    }

    /// Reads and checks a TOML file, but takes the file's own directory as `data_dir`, whatever
    /// the file says.
    ///
    /// # Errors
    /// Every [`ConfigError`] but [`ConfigError::Moved`].
    pub fn from_file_in_place(path: &Path) -> Result<Self, ConfigError> {
        let (mut config, _) = Self::read(path)?;
        config.data_dir = directory_of(path);
        Ok(config)
    }

    /// Loads a pool replica's configuration from the optional `file`, with replica defaults for
    /// missing keys. The file's `data_dir`, `sealing_key` and `bundle_listen` are ignored, so that
    /// a permanent node's file can be reused.
    ///
    /// # Errors
    /// Every [`ConfigError`] but [`ConfigError::Moved`].
    pub fn for_pool_replica(file: Option<&Path>, data_dir: PathBuf) -> Result<Self, ConfigError> {
        let text = file.map(read_text).transpose()?.unwrap_or_default();
        let invalid = |error: toml::de::Error| ConfigError::Parse {
            path: file.map(Path::to_owned).unwrap_or_default(),
            why: describe(&error, &text),
        };
        let mut table: toml::Table = text.parse().map_err(invalid)?;
        for (key, value) in REPLICA_DEFAULTS.parse::<toml::Table>().map_err(invalid)? {
            table.entry(key).or_insert(value);
        }
        let mut config = Self {
            data_dir,
            is_pooled: true,
            sealing_key: Some(PathBuf::new()),
            bundle_listen: None,
            ..table.try_into().map_err(invalid)?
        };
        config.records.keep_bytes.get_or_insert(REPLICA_KEEP_BYTES);
        config.validate()?;
        Ok(config)
    }

    fn read(path: &Path) -> Result<(Self, String), ConfigError> {
        let text = read_text(path)?;
        let config = Self::parse(&text).map_err(|error| ConfigError::Parse {
            path: path.to_owned(),
            why: describe(&error, &text),
        })?;
        config.validate()?;
        Ok((config, text))
    }

    pub(crate) fn parse(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text)
    }

    /// Checks every bound.
    ///
    /// # Errors
    /// The first bound that does not hold.
    pub fn validate(&self) -> Result<(), ConfigError> {
        within("api_threads", self.api_threads as u64, 1, 256, "1 to 256")?;
        within("raft_threads", self.raft_threads as u64, 1, 16, "1 to 16")?;
        within(
            "snapshot_every",
            self.snapshot_every,
            100,
            10_000_000,
            "100 to 10000000",
        )?;
        within("history_mib", self.history_mib, 1, 65_536, "1 to 65536")?;
        within("history_days", self.history_days, 1, 3_660, "1 to 3660")?;
        within("drain_seconds", self.drain_seconds, 0, 300, "at most 300")?;
        if self.connection_max_age_seconds != 0 {
            within(
                "connection_max_age_seconds",
                self.connection_max_age_seconds,
                10,
                86_400,
                "10 to 86400, or 0",
            )?;
        }
        // Allow at most 80 %, so that one service's connections stay below 16,384. That is the most
        // connected verifiers that a node tracks per principal.
        within(
            "service_share_percent",
            self.service_share_percent.into(),
            1,
            80,
            "1 to 80",
        )?;
        let bounds = self.records.bounds().into_iter().chain(self.calls.bounds());
        for (key, value, least, most, expected) in bounds {
            within(key, value, least, most, expected)?;
        }
        if let Some((key, value, expected)) = self.traces.fault() {
            return Err(ConfigError::Unfit {
                key,
                value,
                expected,
            });
        }
        if !self.admin_listen.ip().is_loopback() {
            return Err(ConfigError::AdminNotLoopback(self.admin_listen));
        }
        Ok(())
    }
}

/// The comment at the start of a new configuration, which records the node's own directory.
/// Empty if the directory's name cannot be written in one line of a comment.
#[must_use]
pub fn made_in(directory: &Path) -> String {
    match directory.to_str() {
        Some(name) if !name.contains(char::is_control) => format!(
            "{MADE_IN}{name}\n\
             # While `data_dir` is the path above, the node uses the directory that contains this\n\
             # file, so you can move the directory. Any other path is used as written; a relative\n\
             # path is relative to this file.\n"
        ),
        _ => String::new(),
    }
}

/// The directory that the comment of [`made_in`] records.
fn original_directory(text: &str) -> Option<&Path> {
    let place = text.lines().find_map(|line| line.strip_prefix(MADE_IN))?;
    Some(Path::new(place.trim_end()))
}

fn read_text(path: &Path) -> Result<String, ConfigError> {
    chancery_files::read(path, MAX_BYTES).map_err(|error| match error {
        FileError::Read { path, source } => ConfigError::Read { path, source },
        error => ConfigError::Unusable(error),
    })
}

fn directory_of(file: &Path) -> PathBuf {
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    file.parent().map(Path::to_owned).unwrap_or_default()
}

/// Reads the secret under which the shared signing keys are stored.
///
/// # Errors
/// The file cannot be read, others can read it, or it is too short.
pub(crate) fn read_sealing_key(path: &Path) -> Result<Zeroizing<Vec<u8>>, ConfigError> {
    let secret = match chancery_files::read_secret(path) {
        Ok(text) => Zeroizing::new(text.trim().as_bytes().to_vec()),
        // A binary secret is fine too. Its permissions were already checked.
        Err(FileError::NotText { path, .. }) => std::fs::read(&path)
            .map(Zeroizing::new)
            .map_err(|source| ConfigError::Unusable(FileError::Read { path, source }))?,
        Err(error) => return Err(ConfigError::Unusable(error)),
    };
    within(
        "the number of bytes in `sealing_key`",
        secret.len() as u64,
        32,
        u64::MAX,
        "at least 32",
    )?;
    Ok(secret)
}

fn within(
    key: &'static str,
    value: u64,
    least: u64,
    most: u64,
    expected: &'static str,
) -> Result<(), ConfigError> {
    if (least..=most).contains(&value) {
        Ok(())
    } else {
        Err(ConfigError::OutOfBounds {
            key,
            value,
            expected,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"
        data_dir = "/var/lib/chancery"
        api_listen = "0.0.0.0:7411"
        peer_listen = "0.0.0.0:7412"
        admin_listen = "127.0.0.1:7413"
    "#;

    #[test]
    fn omitted_settings_have_defaults() {
        let config: Config = toml::from_str(MINIMAL).unwrap();
        assert_eq!(config.snapshot_every, 50_000);
        config.validate().unwrap();
    }

    /// The example in the packages shows the default of every setting in a comment.
    #[test]
    fn the_example_names_every_setting_with_its_default() {
        let example = include_str!("../../../../deploy/package/node.toml");
        let is_setting = |line: &str| line.contains(" = ") && !line.contains("`");
        let all: String = example
            .lines()
            .map(|line| match line.strip_prefix("# ") {
                Some(setting) if is_setting(setting) || setting == "[calls]" => {
                    format!("{setting}\n")
                }
                _ => format!("{line}\n"),
            })
            .collect();
        let explicit: Config = toml::from_str(&all).unwrap();
        let mut defaults: Config = toml::from_str(example).unwrap();
        // The default is the number of cores.
        defaults.api_threads = explicit.api_threads;
        // These are examples: the defaults depend on the node's machine.
        defaults.sealing_key.clone_from(&explicit.sealing_key);
        defaults.records.keep_bytes = explicit.records.keep_bytes;
        defaults.calls.keep_bytes = explicit.calls.keep_bytes;
        assert_eq!(explicit, defaults);
        let settings = all.lines().filter(|line| is_setting(line)).count();
        assert_eq!(
            settings,
            18 + 7 + 3 + 2,
            "a setting is missing in the example or in this test"
        );
    }

    #[test]
    fn a_type_error_names_its_line_and_key() {
        let text = "[records]\nkeep_bytes = '3G'";
        assert_eq!(
            describe(&Config::parse(text).unwrap_err(), text),
            "line 2, `keep_bytes`: invalid type: string \"3G\", expected a whole number"
        );
        let missing = describe(&Config::parse("").unwrap_err(), "");
        assert!(missing.starts_with("missing field"), "{missing}");
    }

    #[test]
    fn a_misspelt_key_is_refused() {
        assert!(toml::from_str::<Config>(&format!("{MINIMAL}\napi_thread = 3")).is_err());
    }

    #[test]
    fn inconsistent_issuance_log_limits_are_rejected() {
        let written = format!("{MINIMAL}\n[records]\nsegment_bytes = 1048576");
        let mut config: Config = toml::from_str(&written).unwrap();
        assert_eq!(config.records.waiting, RecordLimits::default().waiting);
        config.validate().unwrap();
        config.records.keep_bytes = Some(3 << 20);
        let refused = config.validate().unwrap_err().to_string();
        assert!(
            refused.starts_with("`records.keep_bytes` is 3145728"),
            "{refused}"
        );
        let misspelt = format!("{MINIMAL}\n[records]\nsegment_byte = 1");
        assert!(toml::from_str::<Config>(&misspelt).is_err());
    }

    /// A directory with the files of a node that has joined, and a configuration.
    fn node(directory: &Path, configuration: &str) -> PathBuf {
        std::fs::create_dir_all(directory).unwrap();
        for file in [PEER_KEY_FILE, JOIN_BUNDLE_FILE] {
            std::fs::write(directory.join(file), "").unwrap();
        }
        let file = directory.join("node.toml");
        std::fs::write(&file, configuration).unwrap();
        file
    }

    fn naming(data_dir: &Path) -> String {
        MINIMAL.replace("/var/lib/chancery", data_dir.to_str().unwrap())
    }

    #[test]
    fn a_moved_or_copied_node_uses_its_new_directory() {
        let home = tempfile::tempdir().unwrap();
        let [made, copy, disk] = ["made", "copy", "disk"].map(|name| home.path().join(name));
        let text = format!("{}{}", made_in(&made), naming(&made));
        let opened = |file: &Path| Config::from_file(file).unwrap().data_dir;
        assert_eq!(opened(&node(&made, &text)), made);
        assert_eq!(opened(&node(&copy, &text)), copy, "and not the original");

        // A path that an operator wrote is used as it is.
        let elsewhere = format!("{}{}", made_in(&made), naming(&disk));
        assert_eq!(opened(&node(&made, &elsewhere)), disk);
        let relative = format!("{}{}", made_in(&made), naming(Path::new("../disk")));
        assert_eq!(opened(&node(&made, &relative)), made.join("../disk"));
        // The configuration alone was moved.
        let alone = home.path().join("node.toml");
        std::fs::write(&alone, &text).unwrap();
        assert_eq!(opened(&alone), made);
    }

    #[test]
    fn data_dir_is_taken_literally_without_a_made_in_comment() {
        let home = tempfile::tempdir().unwrap();
        let [made, copy] = ["made", "copy"].map(|name| home.path().join(name));
        let file = node(&made, &naming(&made));
        let copied = node(&copy, &naming(&made));
        for file in [&file, &copied] {
            assert_eq!(Config::from_file(file).unwrap().data_dir, made);
        }
        assert_eq!(Config::from_file_in_place(&copied).unwrap().data_dir, copy);
        let relative = home.path().join("relative.toml");
        std::fs::write(&relative, naming(Path::new("somewhere"))).unwrap();
        let relative = Config::from_file(&relative).unwrap();
        assert_eq!(relative.data_dir, Path::new("somewhere"));

        std::fs::remove_dir_all(&made).unwrap();
        let refused = Config::from_file(&copied).unwrap_err();
        assert!(
            matches!(&refused, ConfigError::Moved { named, beside, .. } if (named, beside) == (&made, &copy)),
            "{refused}"
        );
    }

    #[test]
    fn a_non_loopback_admin_address_is_rejected() {
        let open = MINIMAL.replace("127.0.0.1:7413", "0.0.0.0:7413");
        let config: Config = toml::from_str(&open).unwrap();
        assert!(matches!(
            config.validate(),
            Err(ConfigError::AdminNotLoopback(_))
        ));
    }
}
