//! What S3's routes cannot express: buckets in host names, and operations in headers and bodies.

mod delete;

use percent_encoding::percent_decode_str;

use super::{
    Api, Operation, Prerequisite, Request, Unclassified, fields::is_similar, operation::invalid,
    template::normalized,
};
use crate::{
    Authority, Target,
    provider::{AWS_SCOPE_HEADER, is_aws_host},
};

pub(super) const COPY_SOURCE: &str = "x-amz-copy-source";

/// The service for which the request will be signed. No other service accepts that signature.
/// A request without a valid scope is refused before it is signed.
fn service<'a>(request: &Request<'a>) -> &'a str {
    let scope = request
        .headers
        .get(AWS_SCOPE_HEADER)
        .and_then(|it| it.to_str().ok());
    scope
        .and_then(|it| it.split_once('/'))
        .map_or("", |it| it.1)
}

pub(super) fn is_bedrock(request: &Request<'_>) -> bool {
    matches!(service(request), "bedrock" | "bedrock-mantle")
}

/// The bucket in a host's name, which is empty in path style. `None` for another AWS service.
pub(super) fn bucket_in_host<'a>(api: &Api, host: &'a str) -> Option<&'a str> {
    if !is_aws_host(host) {
        let below = |it: &Authority| host.strip_suffix(it.host())?.strip_suffix('.');
        return Some(
            api.upstreams
                .iter()
                .filter_map(below)
                .max()
                .unwrap_or_default(),
        );
    }
    let mut rest = host;
    while !rest.is_empty() {
        let (start, label) = rest.rsplit_once('.').unwrap_or(("", rest));
        if matches!(label, "s3" | "s3-fips" | "s3-accelerate") {
            // PrivateLink has `[NAME.]bucket.vpce-ID.s3.REGION.vpce.amazonaws.com`.
            return match host.get(start.len()..)?.contains(".vpce.") {
                true => Some(start.rsplit_once("bucket.vpce-")?.0.trim_end_matches('.')),
                false => Some(start),
            };
        }
        rest = start;
    }
    None
}

/// The bucket of a request that is none of the operations.
pub(super) fn probable_operation(api: &Api, request: &Request<'_>) -> Option<Operation> {
    let bucket = match bucket_in_host(api, request.host).filter(|_| service(request) == "s3")? {
        "" => request.path.split('/').nth(1)?,
        bucket => bucket,
    };
    is_bucket(bucket)
        .then(|| Operation::new(chancery_client::UNKNOWN_OPERATION).with("bucket", bucket))
}

pub(super) fn classify(api: &Api, request: &Request<'_>) -> Result<Vec<Operation>, Unclassified> {
    let served = api
        .s3
        .zip(bucket_in_host(api, request.host))
        .filter(|_| service(request) == "s3");
    let (catalog, in_host) = served.ok_or(Unclassified::NoRoute)?;
    let path = request.path.strip_prefix('/').unwrap_or_default();
    let (bucket, key) = match in_host {
        "" => path.split_once('/').unwrap_or((path, "")),
        bucket => (bucket, path),
    };
    // MinIO has its administration API under `/minio/`.
    if !(path.is_empty() || is_bucket(bucket)) || bucket == "minio" && !is_aws_host(request.host) {
        return Err(Unclassified::NoRoute);
    }
    // Without an ID, some servers read or delete the object itself.
    if request
        .query
        .split('&')
        .any(|it| it == "uploadId" || it == "uploadId=")
    {
        return Err(invalid("`uploadId` is empty"));
    }
    let mut operations = Vec::new();
    for key in readings(key) {
        let path = format!("/{bucket}{}{key}", if key.is_empty() { "" } else { "/" });
        operations.extend(catalog.route(
            &Request {
                path: &path,
                ..*request
            },
            None,
        )?);
    }
    match (operations.as_mut_slice(), request.method) {
        ([list], _) if list.name == "s3.list" && list.unknown.is_empty() => {
            list.arguments.entry("key").or_insert_with(|| "".into());
            list.prefix = Some("key".to_owned());
        }
        ([batch], "POST") if batch.name == "s3.delete" => {
            match request.whole_body().and_then(delete::keys) {
                Ok(keys) => {
                    operations = keys
                        .into_iter()
                        .map(|key| batch.clone().with("key", key))
                        .collect()
                }
                Err(why) => batch.unknown = vec![("key".to_owned(), why)],
            }
        }
        // A `HEAD` with an upload's ID describes the object itself.
        (all, "HEAD") if all.iter().any(|it| it.name == "s3.write") => {
            return Err(Unclassified::NoRoute);
        }
        _ => {}
    }
    if sets_access(request)? {
        let changes = operations
            .iter()
            .filter(|it| matches!(it.name.as_str(), "s3.write" | "s3.delete"));
        let access: Vec<_> = changes
            .map(|it| Operation {
                name: "admin.s3.objects".to_owned(),
                ..it.clone()
            })
            .collect();
        operations.extend(access);
    }
    if let Some((source, key)) = copy_source(request)? {
        for key in readings(key) {
            let key = percent_decode_str(&key)
                .decode_utf8()
                .map_err(|_| invalid("the source's key is not UTF-8"))?;
            operations.push(Operation {
                is_at_other_host: !in_host.is_empty() && source != in_host,
                ..Operation::new("s3.read")
                    .with("bucket", source)
                    .with("key", key)
            });
        }
    }
    Ok(operations)
}

fn is_bucket(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
}

/// AWS reads an unencoded `+` in a key as a space, and other servers do not.
fn readings(key: &str) -> impl Iterator<Item = String> {
    std::iter::once(key.to_owned()).chain(key.contains('+').then(|| key.replace('+', "%20")))
}

/// Whether the headers set an ACL or a lock. Refuses those that reach further objects.
fn sets_access(request: &Request<'_>) -> Result<bool, Unclassified> {
    let mut sets_access = false;
    for (name, value) in request.headers {
        let name = name.as_str().replace('_', "-");
        if name.starts_with("x-minio-")
            || name.contains("snowball-")
            || name == "x-amz-rename-source"
        {
            return Err(invalid(format!(
                "the header `{name:.64}` can affect other objects: remove it"
            )));
        }
        sets_access |=
            name == "x-amz-acl" && value != "private" && value != "bucket-owner-full-control"
                || ["x-amz-grant-", "x-amz-object-lock-", "x-amz-bypass-"]
                    .iter()
                    .any(|it| name.starts_with(it));
    }
    Ok(sets_access)
}

/// The bucket and the percent-encoded key of a copy's source.
fn copy_source<'a>(request: &Request<'a>) -> Result<Option<(&'a str, &'a str)>, Unclassified> {
    let Some(value) = request.header(COPY_SOURCE)? else {
        return Ok(None);
    };
    let value = value.strip_prefix('/').unwrap_or(value);
    let (path, version) = value.split_once("?versionId=").unwrap_or((value, ""));
    let is_valid = Target::parse(&format!("/{}", path.replace(' ', "%20")))
        .is_ok_and(|it| it.query().is_none())
        && !normalized(version).contains("..");
    let mut splits = ["/", "%2F"]
        .into_iter()
        .filter_map(|it| path.split_once(it));
    match splits.find(|(bucket, key)| is_bucket(bucket) && !key.is_empty()) {
        Some(source) if is_valid => Ok(Some(source)),
        _ => Err(invalid(format!(
            "`{COPY_SOURCE}` must be `BUCKET/KEY`, without `.` or `..` segments"
        ))),
    }
}

/// What a request does outside its own path: it reads a copy's source, or reconfigures the bucket.
pub(super) fn prerequisites(api: &Api, request: &Request<'_>) -> Vec<Prerequisite> {
    let mut prerequisites = Vec::new();
    if api.s3.is_none() || matches!(request.method, "GET" | "HEAD") {
        return prerequisites;
    }
    let parameters = request
        .query
        .split_terminator(['&', ';'])
        .filter_map(|it| it.split('=').next());
    let parameters: Vec<_> = parameters
        .map(|it| percent_decode_str(it).decode_utf8_lossy())
        .filter(|it| it != "x-id")
        .collect();
    let has = |name: &str| parameters.iter().any(|it| is_similar(it, name));
    let urls = match copy_source(request) {
        _ if has(COPY_SOURCE) || has("renameObject") => Some(Vec::new()),
        Ok(source) => source.map(|(bucket, key)| {
            urls(
                api,
                bucket,
                &format!("/{}", key.replace("%2F", "/").replace(' ', "%20")),
            )
        }),
        // No rule can allow a source that has no URL.
        Err(_) => Some(Vec::new()),
    };
    prerequisites.extend(urls.map(|urls| Prerequisite {
        method: "GET".to_owned(),
        urls,
    }));
    if service(request) == "s3"
        && request.method != "POST"
        && bucket_in_host(api, request.host) == Some("")
    {
        let bucket = request.path.split('/').nth(1).unwrap_or_default();
        let has_key = normalized(request.path).matches('/').count() > 1;
        if has("policy") || !has_key && !parameters.is_empty() {
            let hosts = api.upstreams.iter().filter(|it| it.host() == request.host);
            prerequisites.push(Prerequisite {
                method: request.method.to_owned(),
                urls: hosts.map(|it| (it.clone(), format!("/{bucket}"))).collect(),
            });
        }
    }
    prerequisites
}

/// An object's URLs at the connection's hosts. `key` begins with a slash.
fn urls(api: &Api, bucket: &str, key: &str) -> Vec<(Authority, String)> {
    let url = |upstream: &Authority| match bucket_in_host(api, upstream.host())? {
        "" => Some((upstream.clone(), format!("/{bucket}{key}"))),
        named => (named == bucket).then(|| (upstream.clone(), key.to_owned())),
    };
    api.upstreams.iter().filter_map(url).collect()
}
