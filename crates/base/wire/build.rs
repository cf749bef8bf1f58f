//! Compiles the protocol with protox, so that no `protoc` is needed.

use std::{
    error::Error,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

use prost::Message;
use prost_types::{FileDescriptorSet, field_descriptor_proto::Type};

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

/// The descriptors of the public API of 0.3.0, from which `v1` is generated. Never replace them.
const RELEASED: &[u8] = include_bytes!("released.binpb");

/// The types of `v1` that were released as `#[non_exhaustive]`.
const RELEASED_NON_EXHAUSTIVE: &str = "
    Account AccountState AccountStep BudgetStatus CallDetails CallFilter CallLogPosition
    CallOperation CallResource CallUsage ConnectionRequirements ExporterStatus ExtendedBudgetUnit
    GetPricesRequest GetPricesResponse ListAccountsRequest ListAccountsResponse
    ListBudgetStatusesRequest ListBudgetStatusesResponse ListExportersRequest ListExportersResponse
    ListLogSegmentsRequest ListLogSegmentsResponse ListLogWritersRequest ListLogWritersResponse
    ListRequirementsRequest ListRequirementsResponse ListSpendingRequest ListSpendingResponse
    LogSegment LogState ModelPrice PriceList PriceRate PutPricesRequest PutPricesResponse
    PutRecordingRequest PutRecordingResponse PutRoutesRequest PutRoutesResponse ReadAuditLogRequest
    ReadAuditLogResponse ReadCallLogsRequest ReadCallLogsResponse ReadLogSegmentRequest
    ReadLogSegmentResponse RecordCallsRequest RecordCallsResponse RecordingSettings
    ReportExporterRequest ReportExporterResponse SearchCallsRequest Spending StoredReport
    UpdateAccountRequest UpdateAccountResponse WatchConfigurationRequest WatchConfigurationResponse";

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

    let mut current = protox::compile([log, peer, public].concat(), [ROOT])?;
    leave_encoded(&mut current, "CheckStreamRequest", "credentials")?;
    tonic_prost_build::configure()
        .bytes(".chancery.v1.CheckStreamRequest.credentials")
        .skip_debug([".chancery.v1.CheckStreamRequest"])
        .bytes(".chancery.peer.v1")
        .bytes(".chancery.log.v1")
        .boxed(".chancery.log.v1.Connection.account")
        .skip_debug(SECRET)
        .compile_fds(current)?;
    fs::write(out.join("rpcs.rs"), rpc_table(&api)?)?;
    generate_released(&out.join("released"))
}

/// Makes a field of messages a field of bytes, which has the same encoding. Its reader then chooses
/// when to decode each message.
fn leave_encoded(
    files: &mut FileDescriptorSet,
    message: &str,
    field: &str,
) -> Result<(), Box<dyn Error>> {
    let found = (files.file.iter_mut())
        .flat_map(|file| &mut file.message_type)
        .filter(|it| it.name() == message)
        .flat_map(|it| &mut it.field)
        .find(|it| it.name() == field)
        .ok_or_else(|| format!("{message} has no field `{field}`"))?;
    found.set_type(Type::Bytes);
    found.type_name = None;
    Ok(())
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

/// Generates `v1`, and the conversions between its types and the current ones.
fn generate_released(out: &Path) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(out)?;
    let descriptors = FileDescriptorSet::decode(RELEASED)?;
    let mut conversions = String::new();
    let files = descriptors.file.iter();
    for file in files.filter(|file| file.package() == "chancery.v1") {
        for message in &file.message_type {
            writeln!(conversions, "message!({});", message.name())?;
        }
        for enumeration in &file.enum_type {
            writeln!(conversions, "enumeration!({});", enumeration.name())?;
        }
    }
    fs::write(out.join("conversions.rs"), conversions)?;

    let mut builder = tonic_prost_build::configure().out_dir(out);
    for name in RELEASED_NON_EXHAUSTIVE.split_whitespace() {
        builder = builder.type_attribute(format!(".chancery.v1.{name}"), "#[non_exhaustive]");
    }
    Ok(builder.skip_debug(SECRET).compile_fds(descriptors)?)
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
        for method in service.method.iter().filter(|rpc| !rpc.client_streaming()) {
            let [request, response] = [method.input_type(), method.output_type()]
                .map(|name| name.trim_start_matches(".chancery.v1."));
            let kind = match (method.server_streaming(), commands.contains(&request)) {
                (true, _) => "Stream",
                (false, true) => "Command",
                (false, false) => "Call",
            };
            let path = format!("/chancery.v1.{}/{}", service.name(), method.name());
            writeln!(rows, "$each!({kind}, {request}, {response}, {path:?});")?;
        }
    }
    Ok(format!(
        "/// Calls `$each!(Call | Command | Stream, request, response, path)` for every current RPC\n\
         /// that takes one request.\n\
         #[doc(hidden)] #[macro_export]\n\
         macro_rules! for_each_rpc {{ ($each:ident) => {{\n{rows}}}; }}\n"
    ))
}
