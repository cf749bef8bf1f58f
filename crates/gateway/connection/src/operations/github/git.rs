//! Git's smart HTTP protocol, Git LFS, and downloads of files and archives.

use super::{Classified, Operation, Request, Unclassified, invalid, names};
use crate::pkt_line::{self, Unfinished};

/// The limits on the commands of a push. The pack that follows them is streamed.
const MAX_COMMAND_BYTES: usize = 512 << 10;
const MAX_COMMAND_LINES: usize = 4096;

pub(super) fn classify(request: &Request<'_>) -> Classified {
    let (repo, rest) = split(request.path)?;
    let repo = repo.strip_suffix(".git").unwrap_or(repo);
    let segments: Vec<_> = rest.split('/').collect();
    let operation = match (request.method, segments.as_slice()) {
        // A push begins by listing the refs. Its next request shows what it changes.
        ("GET", ["info", "refs"]) if request.query == "service=git-receive-pack" => {
            Operation::new("push.prepare")
        }
        ("GET", ["info", "refs"])
        | ("POST", ["git-upload-pack"])
        | ("GET" | "HEAD", ["archive" | "raw" | "tarball" | "zipball", _, ..])
        | ("GET" | "HEAD", ["releases", "download" | "latest", ..]) => download(),
        ("POST", ["git-receive-pack"]) => {
            let changes = push(request)?.into_iter();
            return Ok(changes.map(|it| it.with("repo", repo)).collect());
        }
        (_, ["info", "lfs", rest @ ..]) => lfs(request, rest)?,
        _ => return Err(Unclassified::NoRoute),
    };
    Ok(vec![operation.with("repo", repo)])
}

/// Classifies a request to a host that serves only files or archives.
pub(super) fn classify_download(request: &Request<'_>) -> Classified {
    match request.method {
        "GET" | "HEAD" => Ok(vec![download().with("repo", split(request.path)?.0)]),
        _ => Err(Unclassified::NoRoute),
    }
}

fn download() -> Operation {
    Operation::new("contents.read").or_anonymously("public.read")
}

/// Splits `/OWNER/NAME/REST` into `OWNER/NAME` and `REST`.
pub(super) fn split(path: &str) -> Result<(&str, &str), Unclassified> {
    let slash = path.match_indices('/').nth(2);
    let parts = slash.and_then(|(at, _)| path.get(1..at).zip(path.get(at + 1..)));
    let (repo, rest) = parts.ok_or(Unclassified::NoRoute)?;
    names::check_repository(repo).map_err(|_| Unclassified::NoRoute)?;
    Ok((repo, rest))
}

fn lfs(request: &Request<'_>, path: &[&str]) -> Result<Operation, Unclassified> {
    // Gitea completes an upload without its content if another repository has the object.
    let upload = Operation::new(match request.host {
        "github.com" => "push.prepare",
        _ => "lfs.upload",
    });
    Ok(match (request.method, path) {
        ("PUT", ["objects", _, _]) | ("POST", ["verify"]) => upload,
        ("POST", ["objects", "batch"]) => {
            match request.json()?.get("operation").and_then(|it| it.as_str()) {
                Some("download") => download(),
                Some("upload") => upload,
                _ => return Err(invalid("an LFS batch must be a `download` or an `upload`")),
            }
        }
        ("GET" | "HEAD", ["objects", _, ..]) => download(),
        ("POST", ["locks", _, "unlock"]) if is_forced(request)? => {
            return Err(invalid(
                "no operation removes another user's lock: unlock without `--force`",
            ));
        }
        ("GET", ["locks"]) => Operation::new("contents.read"),
        ("POST", ["locks"] | ["locks", "verify"] | ["locks", _, "unlock"]) => {
            Operation::new("push.prepare")
        }
        _ => return Err(Unclassified::NoRoute),
    })
}

/// Whether an unlock has anything other than a `ref` and `"force": false`.
fn is_forced(request: &Request<'_>) -> Result<bool, Unclassified> {
    let body = request.json()?;
    let mut members = body.as_object().into_iter().flatten();
    Ok(members.any(|(name, value)| name != "ref" && value.as_bool() != Some(false)))
}

/// One operation for each ref of a push (gitprotocol-pack(5), "Reference Update Request").
fn push(request: &Request<'_>) -> Classified {
    request.check_unencoded()?;
    let lines = match command_lines(request.body) {
        Err(Unclassified::NeedsMore) if request.is_complete => return Err(malformed()),
        lines => lines?,
    };
    if lines.is_empty() {
        // Before a large push, git checks its access with a request that has only `0000`.
        return match (request.body.len(), request.is_complete) {
            (4, true) => Ok(vec![Operation::new("push.prepare")]),
            (4, false) => Err(Unclassified::NeedsMore),
            _ => Err(malformed()),
        };
    }
    let mut changes = Vec::new();
    for line in lines {
        let line = str::from_utf8(line).map_err(|_| malformed())?;
        let line = line.strip_suffix('\n').unwrap_or(line);
        if !line.strip_prefix("shallow ").is_some_and(is_object_id) {
            changes.push(parse_command(line)?);
        }
    }
    (!changes.is_empty())
        .then_some(changes)
        .ok_or_else(malformed)
}

/// The pkt-lines before the first flush packet.
pub(super) fn command_lines(body: &[u8]) -> Result<Vec<&[u8]>, Unclassified> {
    let mut lines = Vec::new();
    for packet in pkt_line::lines(body) {
        match packet {
            Ok((line, end)) if end <= MAX_COMMAND_BYTES && lines.len() < MAX_COMMAND_LINES => {
                lines.push(line)
            }
            // The flush packet may follow the limit.
            Err(Unfinished::Incomplete { needed }) if needed <= MAX_COMMAND_BYTES + 4 => {
                return Err(Unclassified::NeedsMore);
            }
            Err(Unfinished::Malformed) => return Err(malformed()),
            _ => {
                return Err(invalid(format!(
                    "a push may list at most {MAX_COMMAND_LINES} refs in {MAX_COMMAND_BYTES} bytes: push fewer at a time"
                )));
            }
        }
    }
    Ok(lines)
}

/// Parses `OLD NEW REF`. Git accepts capabilities after any command, not only after the first.
pub(super) fn parse_command(line: &str) -> Result<Operation, Unclassified> {
    let (command, capabilities) = line.split_once('\0').unwrap_or((line, ""));
    if capabilities.contains("push-options") {
        return Err(invalid(
            "push options can change a repository's settings: push without `-o`",
        ));
    }
    match *command.splitn(3, ' ').collect::<Vec<_>>() {
        ["push-cert"] => Err(invalid(
            "a signed push cannot be checked: push with `--no-signed`",
        )),
        [old, new, name] if is_object_id(old) && is_object_id(new) => {
            names::ref_change(name, new.bytes().all(|it| it == b'0'))
        }
        _ => Err(malformed()),
    }
}

fn is_object_id(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|it| it.is_ascii_hexdigit())
}

fn malformed() -> Unclassified {
    invalid("the push does not begin with a valid list of ref updates")
}
