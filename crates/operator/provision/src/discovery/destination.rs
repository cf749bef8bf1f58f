//! Where the documents are published: a directory or a bucket.

use std::{fs, path::PathBuf, str::FromStr, time::Duration};

use chancery_admin::Failure;
use chancery_files::managed::{read, replace_public};
use chancery_s3::{LocationError, Object as S3Location};

const CACHE_CONTROL: &str = "public, max-age=60";
/// How long a bucket may take for one document, including retries.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The directory or bucket that is served at the issuer URL.
#[derive(Debug, Clone)]
pub enum Destination {
    Directory(PathBuf),
    Bucket(S3Location),
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.starts_with("s3://") {
            text.parse().map(Self::Bucket)
        } else if text.is_empty() || text == "-" || text.contains("://") || text.starts_with("s3:")
        {
            Err("expected a directory, s3://BUCKET or s3://BUCKET/PREFIX".to_owned())
        } else {
            Ok(Self::Directory(text.into()))
        }
    }
}

impl Destination {
    /// Replaces a document atomically.
    pub async fn write(&self, path: &str, json: String) -> Result<(), Failure> {
        match self {
            Self::Directory(directory) => {
                let file = directory.join(path);
                let parent = file.parent().unwrap_or(directory);
                fs::create_dir_all(parent).map_err(|error| Failure::of_file(parent, error))?;
                Ok(replace_public(&file, json.as_bytes())?)
            }
            Self::Bucket(bucket) => in_time(bucket.put_json(path, json, CACHE_CONTROL)).await,
        }
    }

    pub async fn read(&self, path: &str) -> Result<String, Failure> {
        match self {
            Self::Directory(directory) => Ok(read(&directory.join(path))?),
            Self::Bucket(bucket) => in_time(bucket.get_json(path)).await,
        }
    }
}

async fn in_time<T>(request: impl Future<Output = Result<T, LocationError>>) -> Result<T, Failure> {
    match tokio::time::timeout(TIMEOUT, request).await {
        Ok(answer) => answer.map_err(Failure::local),
        Err(_) => Err(Failure::local(format_args!(
            "the bucket did not answer within {TIMEOUT:?}"
        ))),
    }
}
