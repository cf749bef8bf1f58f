//! Small documents and files below a prefix. Unlike a backup, each replaces the previous one.

use object_store::{Attribute, Attributes, ObjectStore as _, ObjectStoreExt as _};
use tokio::runtime::Handle;

use crate::LocationError;
use crate::{Connection, Object, explained};

const MAX_BYTES: u64 = 256 << 10;

impl Object {
    fn connect_below(&self, path: &str) -> Result<Connection, LocationError> {
        let key = match self.key.trim_end_matches('/') {
            "" => path.to_owned(),
            prefix => format!("{prefix}/{path}"),
        };
        let bucket = self.bucket.clone();
        Connection::new(Self { bucket, key }, Handle::current())
    }

    /// Writes the document `path` below this location, with a `Cache-Control` header.
    ///
    /// # Errors
    /// The request to the bucket fails.
    pub async fn put_json(
        &self,
        path: &str,
        json: String,
        cache_control: &'static str,
    ) -> Result<(), LocationError> {
        let to = self.connect_below(path)?;
        let mut attributes = Attributes::new();
        attributes.insert(Attribute::ContentType, "application/json".into());
        attributes.insert(Attribute::CacheControl, cache_control.into());
        let creator = to.creator()?;
        let written = creator.put_opts(&to.path, json.into(), attributes.into());
        let written = written.await.map(drop);
        written.map_err(|error| to.upload_fault(&error))
    }

    /// Writes the file `path` below this location, in one request.
    ///
    /// # Errors
    /// The request to the bucket fails.
    pub async fn put_file(&self, path: &str, contents: Vec<u8>) -> Result<(), LocationError> {
        let to = self.connect_below(path)?;
        let written = to.creator()?.put(&to.path, contents.into()).await.map(drop);
        written.map_err(|error| to.upload_fault(&error))
    }

    /// Reads the document `path` below this location.
    ///
    /// # Errors
    /// The request to the bucket fails, or the document exceeds 256 KiB or is not UTF-8.
    pub async fn get_json(&self, path: &str) -> Result<String, LocationError> {
        let from = self.connect_below(path)?;
        let failed = |error: object_store::Error| from.object.fault(explained(&error));
        let found = from.store.get(&from.path).await.map_err(failed)?;
        if found.meta.size > MAX_BYTES {
            return Err(from.object.fault("the document has more than 256 KiB"));
        }
        let bytes = found.bytes().await.map_err(failed)?;
        String::from_utf8(bytes.into()).map_err(|_| from.object.fault("the document is not UTF-8"))
    }
}
