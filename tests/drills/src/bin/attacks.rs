//! Runs the attack suite against a temporary cluster: `make drill NAME=attacks`.

use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    let report = chancery_tests::attacks::run().await;
    println!("{} passed, {} failed", report.passed, report.failed.len());
    ExitCode::from(u8::from(!report.failed.is_empty()))
}
