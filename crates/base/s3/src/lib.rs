//! Reads and writes objects in S3 and S3-compatible storage.
//!
//! The account and the server come from the `AWS_*` variables that other tools use. Without an access
//! key, `object_store` tries a web identity token (IRSA), container credentials and the instance's role.

#![forbid(unsafe_code)]

mod documents;
mod encryption;
mod transport;

use std::{
    env,
    io::{self, BufRead, Read, Write},
    str::FromStr,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use http::{HeaderMap, HeaderValue, header::IF_NONE_MATCH};
use object_store::{
    BackoffConfig, ClientOptions, Error, MultipartId, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum},
    multipart::{MultipartStore as _, PartId},
    path::Path,
};
use tokio::runtime::Handle;

use self::transport::Transport;

/// The part size of a multipart upload. S3 allows 10,000 parts.
const PART: usize = 16 << 20;
/// The credential settings that are read from environment variables. This is an allowlist, because
/// other settings could redirect a backup.
const CREDENTIALS: [Key; 10] = [
    Key::AccessKeyId,
    Key::SecretAccessKey,
    Key::Token,
    Key::WebIdentityTokenFile,
    Key::RoleArn,
    Key::RoleSessionName,
    Key::StsEndpoint,
    Key::ContainerCredentialsRelativeUri,
    Key::ContainerCredentialsFullUri,
    Key::ContainerAuthorizationTokenFile,
];

const EXISTS: &str = "the S3 object already exists, and is never overwritten: choose another object key, or end \
     the key with a slash to name each backup after the time it is taken";

/// Why a location cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("`{place}`: {why}")]
pub struct LocationError {
    /// The location's URL.
    pub place: String,
    /// What went wrong.
    pub why: String,
}

/// An S3 location: a bucket, and an object key or key prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    bucket: String,
    key: String,
}

impl FromStr for Object {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.strip_prefix("s3://").unwrap_or(text);
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = |part: &str| part != "." && part != "..";
        if bucket.is_empty() || !key.split('/').all(is_plain) {
            return Err("an S3 location must have the form s3://BUCKET/KEY".to_owned());
        }
        Ok(Self {
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl Object {
    /// The object `name` below this location if it is a prefix; otherwise this object.
    fn named(&self, name: &str) -> Self {
        let mut named = self.clone();
        if named.key.is_empty() || named.key.ends_with('/') {
            named.key.push_str(name);
        }
        named
    }

    /// The location as an `s3://` URL.
    #[must_use]
    pub fn place(&self) -> String {
        format!("s3://{}/{}", self.bucket, self.key)
    }

    fn fault(&self, why: impl ToString) -> LocationError {
        LocationError {
            place: self.place(),
            why: why.to_string(),
        }
    }
}

/// A connection to the bucket of an object.
struct Connection {
    object: Object,
    path: Path,
    store: AmazonS3,
    transport: Transport,
    runtime: Handle,
}

/// Reads an environment variable and trims it, because Windows files and mounted secrets leave a
/// line ending. `None` if it is unset or empty.
fn variable(name: &str) -> Option<String> {
    let value = env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Configures an S3 client from the `AWS_*` variables. It sends `headers` with each request.
fn builder(bucket: &str, transport: &Transport, headers: HeaderMap) -> AmazonS3Builder {
    let options = ClientOptions::new().with_default_headers(headers);
    let retry = RetryConfig {
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(500),
            ..BackoffConfig::default()
        },
        max_retries: 4,
        // Shorter than the five minutes for which a signature is valid.
        retry_timeout: Duration::from_secs(240),
    };
    let mut builder = AmazonS3Builder::new()
        .with_client_options(options)
        .with_http_connector(transport.clone())
        .with_retry(retry);
    for key in CREDENTIALS {
        if let Some(value) = variable(&key.as_ref().to_ascii_uppercase()) {
            builder = builder.with_config(key, value);
        }
    }
    if let Some(region) = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION")) {
        builder = builder.with_region(region);
    }
    // A bucket with Object Lock requires checksums, and a few other stores reject them.
    let checksums = variable("AWS_REQUEST_CHECKSUM_CALCULATION").unwrap_or_default();
    if !checksums.eq_ignore_ascii_case("when_required") {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    match variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")) {
        Some(endpoint) => builder.with_endpoint(endpoint),
        // A name with a dot does not match Amazon's wildcard certificate.
        None => builder.with_virtual_hosted_style_request(!bucket.contains('.')),
    }
    .with_bucket_name(bucket)
}

/// Formats an S3 error: the code and message of its XML body, or else the error with its causes.
fn explained(error: &Error) -> String {
    let mut text = error.to_string();
    let mut next = std::error::Error::source(error);
    while let Some(cause) = next {
        if !text.contains(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
        next = cause.source();
    }
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        rest.split_once(&format!("</{name}>")).map(|(it, _)| it)
    };
    match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        _ if variable("AWS_ACCESS_KEY_ID").is_none() => format!(
            "{text}; AWS_ACCESS_KEY_ID is not set, so the credentials must come from an IAM role"
        ),
        _ => text,
    }
}

impl Connection {
    fn new(object: Object, runtime: Handle) -> Result<Self, LocationError> {
        if variable("AWS_ACCESS_KEY_ID").is_some() != variable("AWS_SECRET_ACCESS_KEY").is_some() {
            return Err(object.fault("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"));
        }
        // `object_store` panics on values that do not make a header or a URL.
        for name in [
            "AWS_ACCESS_KEY_ID",
            "AWS_SESSION_TOKEN",
            "AWS_REGION",
            "AWS_DEFAULT_REGION",
        ] {
            let is_allowed = |byte: u8| match name.ends_with("REGION") {
                true => byte.is_ascii_alphanumeric() || b"-_.".contains(&byte),
                false => !byte.is_ascii_control(),
            };
            if variable(name).is_some_and(|value| !value.bytes().all(is_allowed)) {
                return Err(
                    object.fault(format!("{name} contains a character that is not allowed"))
                );
            }
        }
        let endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
        let endpoint = endpoint.unwrap_or_else(|| "https://s3.amazonaws.com".to_owned());
        let url = format!("{endpoint}/{}", object.bucket).parse::<http::Uri>();
        let Some(url) = url
            .ok()
            .filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
        else {
            return Err(object.fault(
                "the bucket's name is invalid, or AWS_ENDPOINT_URL is not an http:// or https:// URL",
            ));
        };
        let transport = Transport::new(url).map_err(|why| object.fault(why))?;
        if object.key.is_empty() || object.key.ends_with('/') {
            return Err(object.fault(
                "the S3 location is a prefix, not an object: specify the full key of a backup",
            ));
        }
        let path = Path::parse(&object.key).map_err(|_| {
            object.fault(
                "an S3 object key cannot contain `//` or control characters: choose another key, \
                 or download an existing backup with another tool",
            )
        })?;
        let store = builder(&object.bucket, &transport, HeaderMap::new()).build();
        let store = store.map_err(|error| object.fault(error))?;
        Ok(Self {
            object,
            path,
            store,
            transport,
            runtime,
        })
    }

    fn wait<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, LocationError> {
        let result = self.runtime.block_on(request);
        result.map_err(|error| self.object.fault(explained(&error)))
    }

    /// Fails if the object exists. Returns true if it is absent, and false if the account lacks the
    /// permission to check.
    fn check_absent(&self) -> Result<bool, LocationError> {
        match self.runtime.block_on(self.store.head(&self.path)) {
            Ok(_) => Err(self.object.fault(EXISTS)),
            Err(Error::NotFound { .. }) => Ok(true),
            Err(Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => Ok(false),
            Err(error) => Err(self.object.fault(explained(&error))),
        }
    }

    /// A client for the request that creates an object. S3 rejects the encryption headers on other
    /// requests, and `object_store` would send them when it aborts an upload.
    fn creator(&self) -> Result<AmazonS3, LocationError> {
        let builder = builder(&self.object.bucket, &self.transport, HeaderMap::new());
        let store = encryption::configure(builder)
            .map_err(|why| self.object.fault(why))?
            .with_credentials(self.store.credentials().clone())
            .build();
        store.map_err(|error| self.object.fault(error))
    }

    fn upload_fault(&self, error: &Error) -> LocationError {
        self.object.fault(encryption::with_remedy(explained(error)))
    }

    /// A client that adds `If-None-Match: *`, for which `object_store` has no option in an upload of
    /// parts.
    fn conditional(&self) -> Result<AmazonS3, LocationError> {
        let header = HeaderMap::from_iter([(IF_NONE_MATCH, HeaderValue::from_static("*"))]);
        let builder = builder(&self.object.bucket, &self.transport, header);
        let store = builder
            .with_credentials(self.store.credentials().clone())
            .build();
        store.map_err(|error| self.object.fault(error))
    }
}

/// An object that is being written, in parts. It never replaces another: the upload is completed
/// with `If-None-Match: *`. Some stores ignore that header, so the key is also looked up first.
pub struct Uploader {
    connection: Connection,
    /// Whether the object key was generated from the backup's time, and so is assumed to be unused.
    is_named_by_time: bool,
    upload: MultipartId,
    sent: Vec<PartId>,
    part: Vec<u8>,
    is_finished: bool,
}

impl Uploader {
    /// Begins to write `place`, or the object `name` below it if it is a prefix.
    pub fn begin(place: &Object, name: &str, runtime: Handle) -> Result<Self, LocationError> {
        let connection = Connection::new(place.named(name), runtime)?;
        let creator = connection.creator()?;
        connection.check_absent()?;
        let upload = (connection.runtime).block_on(creator.create_multipart(&connection.path));
        let upload = upload.map_err(|error| connection.upload_fault(&error))?;
        Ok(Self {
            is_named_by_time: connection.object != *place,
            connection,
            upload,
            sent: Vec::new(),
            part: Vec::new(),
            is_finished: false,
        })
    }

    fn send_part(&mut self) -> Result<(), LocationError> {
        let Connection { store, path, .. } = &self.connection;
        let part = std::mem::take(&mut self.part).into();
        let sending = store.put_part(path, &self.upload, self.sent.len(), part);
        let sent = self.connection.runtime.block_on(sending);
        let sent = sent.map_err(|error| self.connection.upload_fault(&error))?;
        self.sent.push(sent);
        Ok(())
    }

    pub fn finish(mut self) -> Result<String, LocationError> {
        if !self.part.is_empty() || self.sent.is_empty() {
            self.send_part()?;
        }
        let Connection {
            object,
            path,
            store,
            runtime,
            ..
        } = &self.connection;
        // Another backup may have taken the key during the upload.
        let is_absent = self.connection.check_absent()?;
        let conditional = self.connection.conditional()?;
        let completing = conditional.complete_multipart(path, &self.upload, self.sent.clone());
        match runtime.block_on(completing) {
            Ok(_) => {}
            Err(Error::Precondition { .. }) => return Err(object.fault(EXISTS)),
            // `object_store` exposes status 501 (no conditional writes) only in its message.
            Err(error) if !error.to_string().contains("501 Not Implemented") => {
                return Err(object.fault(explained(&error)));
            }
            Err(_) if is_absent || self.is_named_by_time => {
                let completing = store.complete_multipart(path, &self.upload, self.sent.clone());
                self.connection.wait(completing)?;
            }
            Err(_) => {
                return Err(object.fault(
                    "cannot tell whether the object already exists: the server does not support \
                     conditional writes, and the account may not look the object up. Give the \
                     account read access to the bucket, or end the object key with a slash",
                ));
            }
        }
        self.is_finished = true;
        Ok(object.place())
    }
}

impl Write for Uploader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = PART.saturating_sub(self.part.len());
        let taken = bytes.get(..room).unwrap_or(bytes);
        self.part.extend_from_slice(taken);
        if self.part.len() == PART {
            self.send_part().map_err(io::Error::other)?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Uploader {
    fn drop(&mut self) {
        if !self.is_finished {
            let Connection { store, path, .. } = &self.connection;
            // If this fails, the parts take up space until a lifecycle rule removes them.
            let _ = self
                .connection
                .wait(store.abort_multipart(path, &self.upload));
        }
    }
}

/// An object that is being read. An interrupted download resumes.
pub struct Reader {
    connection: Connection,
    chunks: BoxStream<'static, Result<Bytes, Error>>,
    chunk: Bytes,
}

impl Reader {
    pub fn open(object: Object, runtime: Handle) -> Result<Self, LocationError> {
        let connection = Connection::new(object, runtime)?;
        let found = connection.wait(connection.store.get(&connection.path))?;
        Ok(Self {
            connection,
            chunks: found.into_stream().fuse().boxed(),
            chunk: Bytes::new(),
        })
    }
}

impl BufRead for Reader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.chunk.is_empty() {
            let next = self
                .connection
                .wait(async { self.chunks.next().await.transpose() });
            match next.map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => break,
            }
        }
        Ok(&self.chunk)
    }

    fn consume(&mut self, amount: usize) {
        let amount = amount.min(self.chunk.len());
        drop(self.chunk.split_to(amount));
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}
