//! Programs that were written for a released build still work: its API, commands, options, reasons,
//! metrics and paths all still exist.

use std::{
    collections::{BTreeMap, HashSet},
    fs,
    path::Path,
};

use chancery_client::reasons::{catalogue::GROUPS, rejection::Reason};
use chancery_tests::{
    chancery::{Build, run},
    released,
};
use chancery_wire::{FILE_DESCRIPTOR_SET, PEER_FILE_DESCRIPTOR_SET};
use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// Maps each protobuf method, message, field and enum value to the signature that must not change.
#[derive(Default)]
struct Api(BTreeMap<String, String>);

impl Api {
    fn read(mut self, encoded: &[u8]) -> Self {
        for file in FileDescriptorSet::decode(encoded).unwrap().file {
            let package = file.package().to_owned();
            for message in &file.message_type {
                self.message(&package, message);
            }
            for choice in &file.enum_type {
                self.choice(&package, choice);
            }
            for service in &file.service {
                for method in &service.method {
                    let name = format!("{package}.{}/{}", service.name(), method.name());
                    let stream = |streams| if streams { "stream " } else { "" };
                    let shape = format!(
                        "{}{} -> {}{}",
                        stream(method.client_streaming()),
                        method.input_type(),
                        stream(method.server_streaming()),
                        method.output_type()
                    );
                    self.0.insert(name, shape);
                }
            }
        }
        self
    }

    fn message(&mut self, within: &str, message: &DescriptorProto) {
        let name = format!("{within}.{}", message.name());
        for field in &message.field {
            // The number is used in messages, the name in programs and in JSON.
            let shape = format!(
                "{} {:?} {:?} {}",
                field.name(),
                field.label(),
                field.r#type(),
                field.type_name()
            );
            self.0.insert(format!("{name}#{}", field.number()), shape);
        }
        self.0.insert(name.clone(), "message".to_owned());
        for nested in &message.nested_type {
            self.message(&name, nested);
        }
        for choice in &message.enum_type {
            self.choice(&name, choice);
        }
    }

    fn choice(&mut self, within: &str, choice: &EnumDescriptorProto) {
        for value in &choice.value {
            let name = format!("{within}.{}={}", choice.name(), value.number());
            self.0.insert(name, value.name().to_owned());
        }
    }
}

/// The beginnings of the names that this release deletes on purpose. The changelog has the upgrade steps.
const DELETED: &[&str] = &[
    "chancery.peer.v1.ExchangeSealingKeys",
    "chancery.peer.v1.PeerService/ExchangeSealingKeys",
    "chancery.peer.v1.SealingKey",
    "chancery.v1.ConnectionRequirements#2",
    "chancery.v1.GatewayService/PutProviderPolicy",
    "chancery.v1.GatewayService/WatchConnections",
    "chancery.v1.PutProviderPolicy",
    "chancery.v1.WatchConnectionsRequest",
    "FORWARDING_UNSUPPORTED",
    "JUST_STARTED",
    "NO_KEY_FOR_ALGORITHM",
    "chancery_sealing_key_keepers",
    "connection provider-operations",
    "connection recording --required",
];

fn is_deleted(name: &str) -> bool {
    DELETED.iter().any(|deleted| name.starts_with(deleted))
}

#[test]
fn every_released_protobuf_field_and_method_still_exists() {
    let now = Api::default()
        .read(FILE_DESCRIPTOR_SET)
        .read(PEER_FILE_DESCRIPTOR_SET);
    let released =
        Api::default().read(&fs::read(released::file(released::LATEST, "api.binpb")).unwrap());
    assert!(released.0.len() > 400, "{}", released.0.len());
    let changed = released
        .0
        .iter()
        .filter(|(name, shape)| now.0.get(*name) != Some(shape));
    let changed = Vec::from_iter(changed.filter(|(name, _)| !is_deleted(name)));
    assert!(changed.is_empty(), "{changed:#?}");
}

/// `cli.txt` has a line for each command, like `node add: --admission --ca <ARGUMENT>`.
#[test]
fn every_released_command_and_option_is_still_accepted() {
    let home = tempfile::tempdir().unwrap();
    let commands = fs::read_to_string(released::file(released::LATEST, "cli.txt")).unwrap();
    for line in commands.lines().filter(|it| !is_deleted(it)) {
        let (command, options) = line.split_once(':').unwrap();
        let words = command.split(' ').filter(|word| *word != "(top)");
        let words: Vec<&str> = words.collect();
        let output = Build::this().succeed(home.path(), &[&words[..], &["--help"]].concat());
        let help = String::from_utf8(output.stdout).unwrap();
        for option in options.split_whitespace().filter(|it| !help.contains(*it)) {
            if is_deleted(&format!("{command} {option}")) {
                continue;
            }
            // The help shows a better name instead, but this one still has to work.
            let tried = run(home.path(), &[&words[..], &[option]].concat());
            let stderr = String::from_utf8(tried.stderr).unwrap();
            assert!(
                !stderr.contains("unexpected argument"),
                "`{command}` lost {option}: {stderr}"
            );
        }
    }
}

/// Every reason code, metric and path in `words.txt` must still be declared, or be a string in the
/// sources.
#[test]
fn every_reason_metric_and_path_still_exists() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let mut sources = String::new();
    let mut folders = vec![crates];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|it| it == "rs") || path.ends_with("tools.toml")
            {
                sources += &fs::read_to_string(path).unwrap();
            }
        }
    }
    let mut known: HashSet<&str> = sources.split('"').collect();
    let catalogued = GROUPS.iter().flat_map(|(_, entries)| *entries);
    known.extend(catalogued.map(|(code, ..)| code.as_str()));
    known.extend(Reason::ALL.iter().map(|reason| reason.code()));
    for word in fs::read_to_string(released::file(released::LATEST, "words.txt"))
        .unwrap()
        .lines()
    {
        assert!(known.contains(word) || is_deleted(word), "{word}");
    }
}
