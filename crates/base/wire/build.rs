//! Compiles the protocol with protox, so that no `protoc` is needed.

use std::{
    collections::BTreeSet,
    error::Error,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

use prost::Message;
use prost_build::{Config, Service, ServiceGenerator};
use prost_types::{DescriptorProto, FileDescriptorSet};

const ROOT: &str = "../../../proto";

/// Messages that carry a token, a secret or a proof. Their `Debug`, and that of their `oneof`s, is
/// written by hand (`src/redaction.rs`) and shows none of it.
const SECRET: [&str; 23] = [
    ".chancery.v1.AddEnrolmentRequest",
    ".chancery.v1.ConfirmPersonRequest",
    ".chancery.v1.HoldCallRequest",
    ".chancery.v1.ListHeldCallsResponse",
    ".chancery.v1.LogInRequest",
    ".chancery.peer.v1.FindPreviewResponse",
    ".chancery.v1.MintResponse",
    ".chancery.v1.EnrolRequest",
    ".chancery.v1.EnrolByPlatformRequest",
    ".chancery.v1.SignInRequest",
    ".chancery.v1.ExchangeRequest",
    ".chancery.v1.RedeemRequest",
    ".chancery.v1.KeyProof",
    ".chancery.v1.VerifyRequest",
    ".chancery.v1.RevokeRequest",
    ".chancery.v1.CheckRequest",
    ".chancery.v1.Credential",
    ".chancery.v1.SealedSecret",
    ".chancery.v1.MintAssertionRequest",
    ".chancery.v1.MintAssertionResponse",
    ".chancery.v1.OpenStream",
    ".chancery.log.v1.SealedSecret",
    ".chancery.peer.v1.ProposeRequest",
];

/// Marks a type that can gain fields or variants in any release.
const NON_EXHAUSTIVE: &str = r#"#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]"#;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={ROOT}");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let public = protos("chancery/v1")?;
    let peer = protos("chancery/peer/v1")?;
    let log = protos("chancery/log/v1")?;

    // One descriptor set for each package, since reflection serves only the public API.
    let api = protox::compile(&public, [ROOT])?;
    fs::write(out.join("chancery.v1.bin"), api.encode_to_vec())?;
    let between_nodes = protox::compile(&peer, [ROOT])?.encode_to_vec();
    fs::write(out.join("chancery.peer.v1.bin"), between_nodes)?;

    let mut config = Config::new();
    config
        .service_generator(Box::new(Services))
        .bytes([".chancery.peer.v1", ".chancery.log.v1"])
        .boxed(".chancery.log.v1.Connection.account")
        .skip_debug(SECRET)
        .enum_attribute(".chancery.v1", NON_EXHAUSTIVE);
    for message in response_only(&api) {
        config.message_attribute(format!(".chancery.v1.{message}"), NON_EXHAUSTIVE);
    }
    config.compile_fds(protox::compile([log, peer, public].concat(), [ROOT])?)?;
    Ok(fs::write(out.join("rpcs.rs"), rpc_table(&api)?)?)
}

/// Generates tonic's clients and servers. The server of `CheckStream` gets its tokens still encoded.
struct Services;

impl ServiceGenerator for Services {
    fn generate(&mut self, mut service: Service, code: &mut String) {
        let clients = tonic_prost_build::configure().build_server(false);
        clients.service_generator().generate(service.clone(), code);
        for method in &mut service.methods {
            if method.input_proto_type == ".chancery.v1.CheckStreamRequest" {
                "crate::EncodedCheckStreamRequest".clone_into(&mut method.input_type);
            }
        }
        let servers = tonic_prost_build::configure().build_client(false);
        servers.service_generator().generate(service, code);
    }
}

/// The top-level messages that no request contains, and that a client therefore never constructs.
fn response_only(api: &FileDescriptorSet) -> Vec<&str> {
    let files = api.file.iter().filter(|it| it.package() == "chancery.v1");
    let messages = Vec::from_iter(files.clone().flat_map(|file| &file.message_type));
    let methods = files.flat_map(|it| &it.service).flat_map(|it| &it.method);
    let mut pending = Vec::from_iter(methods.map(|method| method.input_type()));
    let mut in_requests = BTreeSet::new();
    while let Some(path) = pending.pop() {
        if let Some(nested) = path.strip_prefix(".chancery.v1.")
            && let Some(name) = nested.split('.').next()
            && in_requests.insert(name)
            && let Some(message) = messages.iter().find(|it| it.name() == name)
        {
            pending.extend(field_types(message));
        }
    }
    let names = messages.iter().map(|message| message.name());
    names.filter(|name| !in_requests.contains(name)).collect()
}

/// The types of the fields of a message, and of its nested messages.
fn field_types(message: &DescriptorProto) -> Vec<&str> {
    let own = message.field.iter().map(|field| field.type_name());
    own.chain(message.nested_type.iter().flat_map(field_types))
        .collect()
}

/// The files of one package, sorted.
fn protos(folder: &str) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(Path::new(ROOT).join(folder))? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|end| end == "proto"));
    files.sort();
    Ok(files)
}

/// Writes the macro `for_each_rpc`.
fn rpc_table(api: &FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let messages = api.file.iter().flat_map(|file| &file.message_type);
    let commands: Vec<&str> = messages
        .filter(|message| {
            let mut types = message.field.iter().map(|field| field.type_name());
            types.any(|name| name == ".chancery.v1.CommandMeta")
        })
        .map(|message| message.name())
        .collect();
    let mut rows = String::new();
    for service in api.file.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let [request, response] = [method.input_type(), method.output_type()]
                .map(|name| name.trim_start_matches(".chancery.v1."));
            let kind = match (method.server_streaming(), commands.contains(&request)) {
                (true, _) if method.client_streaming() => "Duplex",
                (true, _) => "Stream",
                (false, true) => "Command",
                (false, false) => "Call",
            };
            let path = format!("/chancery.v1.{}/{}", service.name(), method.name());
            writeln!(rows, "$each!({kind}, {request}, {response}, {path:?});")?;
        }
    }
    Ok(format!(
        "/// Calls `$each!(Call | Command | Stream | Duplex, request, response, path)` for every RPC.\n\
         #[doc(hidden)] #[macro_export]\n\
         macro_rules! for_each_rpc {{ ($each:ident) => {{\n{rows}}}; }}\n"
    ))
}
