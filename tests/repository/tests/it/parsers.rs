//! Every parser has a fuzz target. The table lists every function and type that reads text or bytes
//! under one of the usual names, with the target that runs it or the reason why none does. A parser
//! that is missing in the table fails the test.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use crate::tree::{files, root};

/// How a parser is tested.
enum Run {
    /// The parser is run by the named fuzz target, which has a folder in `fuzz/corpus`.
    By(&'static str),
    /// No fuzz target runs the parser, for the given reason.
    Not(&'static str),
}
use Run::{By, Not};

/// Each parser's file, its name (a function, or a type that implements `FromStr` or `TryFrom`), and
/// its fuzz target or the reason why it has none.
const PARSERS: &[(&str, &str, Run)] = &[
    (
        "authority/src/settings/mod.rs",
        "WhenBehind",
        Not("one of two words"),
    ),
    (
        "server/src/traces/headers.rs",
        "parse",
        Not("splits at `=`, and hands both parts to libraries"),
    ),
    ("sandbox/src/git/config.rs", "parse", By("git_config")),
    ("calls/src/index.rs", "decode", By("call_index")),
    ("calls/src/segment.rs", "decode", By("call_segment")),
    ("client/src/pin.rs", "ClusterId", Not("two numbers")),
    (
        "client/src/admin/unary.rs",
        "decode",
        Not("passes the bytes through"),
    ),
    (
        "client/src/admin/unary.rs",
        "decoder",
        Not("returns the codec"),
    ),
    (
        "server-api/src/tokens/request.rs",
        "parse_request",
        Not("hands each field to a parser that has a target"),
    ),
    ("admin/src/grant.rs", "Grant", By("grant_argument")),
    (
        "cli/src/command/token/inspect.rs",
        "decode",
        By("inspected_token"),
    ),
    (
        "cli/src/command/platform/rule.rs",
        "Rule",
        By("platform_rule"),
    ),
    (
        "cli/src/command/platform/rule.rs",
        "Pods",
        Not("the words of a `Rule`"),
    ),
    (
        "cli/src/command/platform/rule.rs",
        "Jobs",
        Not("a `Rule` with one more check"),
    ),
    (
        "cli/src/command/platform/people.rs",
        "PeopleRule",
        Not("the words of a `Rule`, with other options"),
    ),
    (
        "cli/src/command/platform/operators.rs",
        "OperatorRule",
        Not("the words of a `Rule`, with other options"),
    ),
    (
        "client/src/tool_limit.rs",
        "ToolLimit",
        By("tool_calls_argument"),
    ),
    (
        "client/src/samples.rs",
        "parse",
        Not("splits a node's lines at their last space"),
    ),
    (
        "reconciler/src/budgets.rs",
        "parse",
        Not("splits a line into what `budget_argument` reads"),
    ),
    ("budget/src/prices/import.rs", "parse", By("price_catalog")),
    ("budget/src/prices/pattern.rs", "parse", By("price_catalog")),
    (
        "authority/src/budget/scope.rs",
        "BudgetScope",
        Not("reads `*` or a connection's name"),
    ),
    (
        "admin/src/budget/syntax.rs",
        "Measure",
        By("budget_argument"),
    ),
    (
        "cli/src/command/discovery/destination.rs",
        "Destination",
        Not("a path, or the location of a bucket as for backups"),
    ),
    ("admin/src/write.rs", "RequestId", By("request_id_argument")),
    ("admin/src/time.rs", "DurationArg", By("span")),
    ("admin/src/time.rs", "Expiry", By("expiry")),
    ("admin/src/time.rs", "Moment", By("moment")),
    (
        "admin/src/time.rs",
        "Ending",
        Not("a word, or what `expiry` reads"),
    ),
    ("client/src/enrolment.rs", "parse", By("enrolment")),
    ("client/src/platform.rs", "parse", By("platform_access")),
    ("client/src/profile.rs", "parse", By("client_profile")),
    ("client/src/protect/bearer.rs", "parse", By("bearer")),
    (
        "client/src/verifier/changes.rs",
        "decode_changes",
        By("told_changes"),
    ),
    (
        "client/src/verifier/changes.rs",
        "decode_change",
        By("told_changes"),
    ),
    (
        "client/src/verifier/changes.rs",
        "decode_subject",
        By("told_changes"),
    ),
    (
        "client/src/verifier/changes.rs",
        "decode_keys",
        By("told_changes"),
    ),
    (
        "credential/src/algorithm.rs",
        "Algorithm",
        Not("one of two words"),
    ),
    (
        "server-api/src/oauth/authorization_details.rs",
        "parse",
        By("authorization_details"),
    ),
    ("server-api/src/oauth/form.rs", "parse", By("oauth_form")),
    ("workload/src/http/calls.rs", "parse", By("local_calls")),
    (
        "workload/src/http/lease/message.rs",
        "parse",
        By("local_lease"),
    ),
    (
        "workload/src/http/parameters.rs",
        "parse",
        By("local_parameters"),
    ),
    (
        "workload/src/http/question.rs",
        "parse",
        By("local_question"),
    ),
    (
        "workload/src/spiffe/any_host.rs",
        "decoded_length",
        By("named_host"),
    ),
    ("credential/src/p256_key.rs", "parse", By("p256_public_key")),
    (
        "server-minting/src/certificates/signing_request.rs",
        "parse",
        By("signing_request"),
    ),
    (
        "server-minting/src/certificates/svid.rs",
        "DnsName",
        By("dns_name"),
    ),
    (
        "server-minting/src/persistent_keys/sealed.rs",
        "parse",
        By("sealed_key"),
    ),
    (
        "server-federation/src/identity_providers/jwks.rs",
        "parse",
        By("platform_key_set"),
    ),
    (
        "server-federation/src/trust_domains/bundle.rs",
        "parse",
        By("trust_bundle"),
    ),
    (
        "consensus/src/codec/command.rs",
        "decode_stamped",
        By("stamped_command"),
    ),
    ("consensus/src/codec/disk.rs", "decode_entry", By("entry")),
    (
        "consensus/src/codec/disk.rs",
        "decode_vote",
        By("stored_vote"),
    ),
    (
        "consensus/src/codec/disk.rs",
        "decode_log_id",
        By("stored_log_id"),
    ),
    (
        "consensus/src/codec/disk.rs",
        "decode_applied",
        By("applied_record"),
    ),
    (
        "consensus/src/codec/history.rs",
        "decode_history_entry",
        By("history_entry"),
    ),
    (
        "consensus/src/codec/history.rs",
        "decode_amount",
        By("history_amount"),
    ),
    (
        "consensus/src/codec/outcome.rs",
        "decode_outcome",
        By("outcome"),
    ),
    (
        "consensus/src/codec/outcome.rs",
        "decode_proposal",
        By("proposal"),
    ),
    ("consensus/src/codec/peer.rs", "read_append", By("append")),
    (
        "consensus/src/codec/peer.rs",
        "read_appended",
        By("appended"),
    ),
    (
        "consensus/src/codec/peer.rs",
        "read_vote_request",
        By("vote_request"),
    ),
    ("consensus/src/codec/peer.rs", "read_voted", By("voted")),
    (
        "consensus/src/codec/peer.rs",
        "read_transfer",
        By("transfer"),
    ),
    (
        "consensus/src/codec/peer.rs",
        "read_transferred",
        By("transferred"),
    ),
    (
        "consensus/src/codec/peer.rs",
        "read_state_digest",
        By("state_digest"),
    ),
    (
        "consensus/src/codec/peer.rs",
        "read_snapshot_header",
        By("snapshot_header"),
    ),
    (
        "consensus/src/codec/raft.rs",
        "read_log_id",
        By("stored_log_id"),
    ),
    (
        "consensus/src/codec/raft.rs",
        "read_log_id_option",
        By("snapshot_header"),
    ),
    (
        "consensus/src/codec/raft.rs",
        "read_vote",
        By("stored_vote"),
    ),
    (
        "consensus/src/codec/raft.rs",
        "read_stored_membership",
        By("applied_record"),
    ),
    ("consensus/src/codec/raft.rs", "read_entry", By("entry")),
    ("consensus/src/codec/row.rs", "decode_row", By("row")),
    ("consensus/src/state_machine/load.rs", "decode", By("row")),
    (
        "consensus/src/history/part.rs",
        "parse",
        Not("keys that this node wrote itself"),
    ),
    (
        "consensus/src/codec/scalar.rs",
        "parse",
        By("stamped_command"),
    ),
    (
        "consensus/src/codec/scalar.rs",
        "parse_all",
        By("stamped_command"),
    ),
    (
        "credential/src/audience.rs",
        "AudiencePattern",
        By("audience_pattern"),
    ),
    ("credential/src/base64url.rs", "decode", By("token")),
    (
        "credential/src/base64url.rs",
        "decode_array",
        By("encoded_id"),
    ),
    (
        "credential/src/base64url.rs",
        "parse_array",
        By("encoded_id"),
    ),
    (
        "credential/src/consistency.rs",
        "ConsistencyToken",
        By("consistency_token"),
    ),
    ("credential/src/dpop.rs", "DpopTarget", By("dpop_target")),
    ("credential/src/name.rs", "$name", By("name")),
    (
        "credential/src/number.rs",
        "$name",
        Not("a number, as the language reads it"),
    ),
    ("credential/src/pattern.rs", "parse", By("scope_pattern")),
    ("credential/src/public_key.rs", "KeyId", By("encoded_id")),
    (
        "credential/src/public_key.rs",
        "parse",
        By("ed25519_public_key"),
    ),
    (
        "credential/src/public_key.rs",
        "Ed25519PublicKey",
        By("ed25519_public_key"),
    ),
    (
        "credential/src/scope.rs",
        "ScopePattern",
        By("scope_pattern"),
    ),
    ("credential/src/scope.rs", "Scopes", By("scopes")),
    ("credential/src/spiffe.rs", "SpiffeId", By("spiffe_id")),
    (
        "credential/src/status_list.rs",
        "StatusListId",
        By("status_list_id"),
    ),
    ("credential/src/subject.rs", "Subject", By("subject")),
    (
        "credential/src/thumbprint.rs",
        "KeyThumbprint",
        By("key_thumbprint"),
    ),
    (
        "credential/src/thumbprint.rs",
        "CertificateThumbprint",
        By("claims"),
    ),
    ("credential/src/token.rs", "parse", By("token")),
    ("credential/src/token.rs", "decoded", By("token")),
    ("credential/src/token_id.rs", "TokenId", By("encoded_id")),
    (
        "credential/src/tool_call/alternative.rs",
        "decode",
        By("tool_calls_argument"),
    ),
    (
        "export/src/destination.rs",
        "Destination",
        Not("a path, or the location of a bucket as for backups"),
    ),
    ("files/src/text.rs", "decode", By("file_text")),
    ("keystore/src/uri.rs", "TokenUri", By("token_uri")),
    (
        "backup/src/location.rs",
        "BackupLocation",
        By("backup_place"),
    ),
    ("backup/src/s3/mod.rs", "Object", By("backup_place")),
    (
        "backup/src/encryption.rs",
        "parse",
        Not("the library's parsers, line by line"),
    ),
    ("admission/src/admitted.rs", "parse", By("admission")),
    ("admission/src/document.rs", "parse", By("admission")),
    ("admission/src/join/token.rs", "parse", By("join_token")),
    ("admission/src/request.rs", "parse", By("node_request")),
    (
        "admission/src/server_names.rs",
        "SubjectName",
        By("address"),
    ),
    (
        "server-listener/src/caller/deadline.rs",
        "parse",
        By("request_deadline"),
    ),
    ("server/src/config.rs", "parse", By("configuration")),
    (
        "records/src/boot.rs",
        "parse",
        Not("the kernel's own words"),
    ),
    ("records/src/format/close.rs", "decode", By("segment_close")),
    ("records/src/format/gap.rs", "decode", By("segment_gap")),
    (
        "records/src/format/header.rs",
        "decode",
        By("segment_header"),
    ),
    ("records/src/format/mark.rs", "decode", By("segment_mark")),
    (
        "records/src/format/record.rs",
        "decode",
        By("segment_record"),
    ),
    (
        "records/src/format/refusals.rs",
        "decode",
        By("segment_refusal"),
    ),
    ("records/src/format/rollups.rs", "decode", By("sums_header")),
    ("records/src/rollups/file.rs", "parse", By("sums")),
    (
        "server-replica/src/feed/polling.rs",
        "Since",
        By("poll_place"),
    ),
    (
        "server-replica/src/feed/polling.rs",
        "parse_place",
        By("poll_place"),
    ),
    (
        "server-api/src/revocation/facts.rs",
        "parse",
        By("token_facts"),
    ),
    (
        "server-api/src/registry/principals.rs",
        "parse",
        Not("a word and a colon, and then what `name` reads"),
    ),
    (
        "server-api/src/audit/history_filter.rs",
        "parsed",
        Not("what other targets read"),
    ),
    (
        "storage/src/chain.rs",
        "parse_link",
        Not("eight bytes after two"),
    ),
    ("storage/src/framing.rs", "parse_types", By("record_block")),
    (
        "storage/src/log/form.rs",
        "parse_entry_key",
        By("entry_key"),
    ),
    ("storage/src/marker.rs", "parse", By("marker")),
    (
        "transparency/src/checkpoint.rs",
        "Checkpoint",
        By("log_checkpoint"),
    ),
    ("transparency/src/log_keys.rs", "LogKeys", By("log_keys")),
    ("transparency/src/note.rs", "Note", By("signed_note")),
    (
        "transparency/src/note.rs",
        "VerifierKey",
        By("verifier_key"),
    ),
    ("transparency/src/proof.rs", "TlogProof", By("tlog_proof")),
    ("storage/src/row.rs", "parse", By("row_key")),
    ("storage/src/row.rs", "parse_key", By("row_key")),
    ("storage/src/state/mod.rs", "parse", By("applied")),
    (
        "admin/src/http_rule.rs",
        "HttpRule",
        By("http_rule_argument"),
    ),
    (
        "connection/src/seal.rs",
        "PublicSealingKey",
        By("sealing_key"),
    ),
    (
        "connection/src/provider/mod.rs",
        "parse",
        Not("looks up names, and hands URLs to what `gateway_route` runs"),
    ),
    (
        "connection/src/operations/expand.rs",
        "parse",
        By("route_file"),
    ),
    (
        "connection/src/operations/fields/form.rs",
        "decoded",
        By("classified_request"),
    ),
    (
        "connection/src/operations/fields/mod.rs",
        "Field",
        By("route_file"),
    ),
    (
        "connection/src/operations/file.rs",
        "parse",
        By("route_file"),
    ),
    (
        "connection/src/operations/template.rs",
        "Template",
        By("route_file"),
    ),
    (
        "connection/src/operations/template.rs",
        "parse",
        By("route_file"),
    ),
    (
        "connection/src/operations/github/git.rs",
        "parse_command",
        By("git_push"),
    ),
    (
        "connection/src/operations/github/graphql/document.rs",
        "parse",
        By("github_graphql"),
    ),
    ("connection/src/account.rs", "parse", By("account_tokens")),
    ("connection/src/target.rs", "Authority", By("gateway_route")),
    ("connection/src/target.rs", "parse", By("gateway_route")),
    (
        "gateway/src/hygiene/mod.rs",
        "decoded",
        By("gateway_headers"),
    ),
    (
        "gateway/src/metering/object.rs",
        "parse",
        By("model_request"),
    ),
    ("connection/src/mcp/json.rs", "parse", By("mcp_message")),
    ("connection/src/mcp/mod.rs", "parse", By("mcp_message")),
    ("gateway/src/response/range.rs", "parse", By("byte_range")),
    ("proxy/src/aws.rs", "parse", By("proxy_request")),
    ("proxy/src/choice.rs", "parse", By("proxy_tool_request")),
    ("proxy/src/credentials.rs", "decoded", By("proxy_request")),
    ("proxy/src/credentials.rs", "parse", By("proxy_request")),
    ("proxy/src/egress/dns.rs", "parse", By("dns_query")),
    (
        "proxy/src/egress/hosts.rs",
        "HostPattern",
        By("host_pattern"),
    ),
    ("proxy/src/listener.rs", "parse", By("proxy_request")),
    ("proxy/src/peer.rs", "parse", By("socket_table_row")),
];

/// The name of the parser that a line declares, if it declares one.
fn declared(line: &str, in_codec: bool) -> Option<String> {
    let word = |text: &str| {
        let end = |c: char| !(c.is_alphanumeric() || c == '_' || c == '$');
        text.split(end).next().unwrap_or_default().to_owned()
    };
    let line = line.trim_start();
    if line.starts_with("impl")
        && let Some((what, whose)) = line.split_once(" for ")
        && ["FromStr", "TryFrom<&[u8]>", "TryFrom<&str>"]
            .iter()
            .any(|known| what.ends_with(known))
    {
        return Some(word(whose));
    }
    let (before, name) = line.split_once("fn ")?;
    let name = word(name);
    let is_declaration = before.is_empty() || before.starts_with("pub");
    let is_one = name.starts_with("parse")
        || name.starts_with("decode")
        || (in_codec && before.starts_with("pub(crate)") && name.starts_with("read_"));
    (is_declaration && is_one).then_some(name)
}

/// The file and name of every parser under `crates/`, excluding test code.
fn found() -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for file in files(&root().join("crates")) {
        let path = file.display().to_string();
        let (_, within) = path.rsplit_once("crates/").unwrap();
        let is_source = within.ends_with(".rs") && within.contains("/src/");
        if !is_source || within.contains("/tests/") || within.contains("fuzz_targets") {
            continue;
        }
        let text = fs::read_to_string(&file).unwrap();
        let source = text
            .lines()
            .take_while(|line| !line.starts_with("#[cfg(test)]"));
        let in_codec = within.contains("/codec/");
        let names = source.filter_map(|line| declared(line, in_codec));
        found.extend(names.map(|name| (within.to_owned(), name)));
    }
    found
}

#[test]
fn every_parser_is_listed_with_a_fuzz_target_or_an_exemption() {
    let listed: BTreeMap<(String, String), &Run> = PARSERS
        .iter()
        .map(|(file, name, run)| (((*file).to_owned(), (*name).to_owned()), run))
        .collect();
    assert_eq!(listed.len(), PARSERS.len(), "one is listed twice");
    let known: BTreeSet<_> = listed.keys().cloned().collect();
    let found = found();
    let new: Vec<_> = found.difference(&known).collect();
    assert!(
        new.is_empty(),
        "give these a target, and list them: {new:?}"
    );
    let removed: Vec<_> = known.difference(&found).collect();
    assert!(removed.is_empty(), "these no longer exist: {removed:?}");
    let corpus = root().join("fuzz/corpus");
    for ((file, name), run) in listed {
        match run {
            By(target) => assert!(corpus.join(target).is_dir(), "{file}, {name}: {target}"),
            Not(why) => assert!(!why.is_empty(), "{file}, {name}"),
        }
    }
}
