//! Generates `docs/reference/rejections.md` from the reasons of the state machine.

use chancery_authority::{Reason, Rejection};

fn page() -> String {
    let mut page = "# Why a command is rejected\n\n\
        Generated from the code: `REWRITE=1 make test-crate CRATE=authority TEST=reference`.\n\n\
        These are the reason codes with which a cluster rejects a change, such as a registration, an \
        enrolment or a suspension. Codes are stable, and messages may change. Refusals of mints and \
        checks have other codes.\n\n\
        | Code | gRPC status | Cause | Remedy |\n|---|---|---|---|\n"
        .to_owned();
    let mut reasons = Reason::ALL.to_vec();
    reasons.sort_by_key(|reason| reason.code());
    for reason in reasons {
        let it = Rejection::new(reason, "…");
        let [cause, remedy] = [&it.fault(), it.remedy()].map(|text| text.replace('|', "\\|"));
        page += &format!(
            "| `{}` | {:?} | {cause} | {remedy} |\n",
            it.code(),
            it.kind()
        );
    }
    page
}

#[test]
fn the_reference_is_current() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/rejections.md"
    );
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        written == page(),
        "{path} is stale: REWRITE=1 regenerates it"
    );
}
