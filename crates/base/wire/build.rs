//! Compiles the protocol with protox, so that no `protoc` is needed.

use std::{error::Error, path::PathBuf};

const ROOT: &str = "../../../proto";

/// Messages that carry a token, a secret or a proof. Their `Debug`, and that of their `oneof`s, is
/// written by hand (`src/redaction.rs`) and shows none of it.
const SECRET: [&str; 17] = [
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

/// Types of `v1` that can gain fields or values without breaking Rust programs.
const EXTENSIBLE: &[&str] = &[
    "Account",
    "AccountState",
    "AccountStep",
    "BudgetStatus",
    "CallDetails",
    "CallFilter",
    "CallLogPosition",
    "CallOperation",
    "CallResource",
    "CallUsage",
    "ConnectionRequirements",
    "ExporterStatus",
    "ExtendedBudgetUnit",
    "GetPricesRequest",
    "GetPricesResponse",
    "ListAccountsRequest",
    "ListAccountsResponse",
    "ListBudgetStatusesRequest",
    "ListBudgetStatusesResponse",
    "ListExportersRequest",
    "ListExportersResponse",
    "ListLogSegmentsRequest",
    "ListLogSegmentsResponse",
    "ListLogWritersRequest",
    "ListLogWritersResponse",
    "ListRequirementsRequest",
    "ListRequirementsResponse",
    "ListSpendingRequest",
    "ListSpendingResponse",
    "LogSegment",
    "LogState",
    "ModelPrice",
    "PriceList",
    "PriceRate",
    "PutPricesRequest",
    "PutPricesResponse",
    "PutRecordingRequest",
    "PutRecordingResponse",
    "PutRoutesRequest",
    "PutRoutesResponse",
    "ReadAuditLogRequest",
    "ReadAuditLogResponse",
    "ReadCallLogsRequest",
    "ReadCallLogsResponse",
    "ReadLogSegmentRequest",
    "ReadLogSegmentResponse",
    "RecordCallsRequest",
    "RecordCallsResponse",
    "RecordingSettings",
    "ReportExporterRequest",
    "ReportExporterResponse",
    "SearchCallsRequest",
    "Spending",
    "StoredReport",
    "UpdateAccountRequest",
    "UpdateAccountResponse",
    "WatchConfigurationRequest",
    "WatchConfigurationResponse",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={ROOT}");
    let mut files = Vec::new();
    for folder in ["chancery/v1", "chancery/peer/v1", "chancery/log/v1"] {
        for entry in std::fs::read_dir(PathBuf::from(ROOT).join(folder))? {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == "proto")
            {
                files.push(path);
            }
        }
    }
    files.sort();
    let descriptors = protox::compile(&files, [ROOT])?;

    // One descriptor set for each package, since reflection serves only the public API.
    for package in ["chancery/v1", "chancery/peer/v1"] {
        let folder = format!("{ROOT}/{package}");
        let of_package = files.iter().filter(|file| file.starts_with(&folder));
        let set = protox::compile(of_package, [ROOT])?;
        let file = format!("{}.bin", package.replace('/', "."));
        let out = PathBuf::from(std::env::var("OUT_DIR")?).join(file);
        std::fs::write(out, prost::Message::encode_to_vec(&set))?;
    }

    let mut builder = tonic_prost_build::configure();
    for name in EXTENSIBLE {
        builder = builder.type_attribute(format!(".chancery.v1.{name}"), "#[non_exhaustive]");
    }
    builder
        .bytes(".chancery.peer.v1")
        .bytes(".chancery.log.v1")
        .boxed(".chancery.log.v1.Connection.account")
        .skip_debug(SECRET)
        .compile_fds(descriptors)?;
    Ok(())
}
