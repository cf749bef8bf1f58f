//! Copies directories of keys to and from Kubernetes Secrets. Nothing is ever overwritten.

use std::{collections::BTreeMap, fs, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use chancery_admin::Failure;
use chancery_files::managed::{create_private_directory, write_new_private};
use serde_json::json;
use zeroize::Zeroizing;

use crate::api_server::Api;

/// The contents of a Secret or a directory, by file name.
pub type Files = BTreeMap<String, Zeroizing<Vec<u8>>>;

pub async fn get(api: &Api, name: &str) -> Result<Option<Files>, Failure> {
    let Some(secret) = api.get(&format!("secrets/{name}")).await? else {
        return Ok(None);
    };
    let entries = secret.get("data").and_then(|data| data.as_object());
    let mut files = Files::new();
    for (file, content) in entries.into_iter().flatten() {
        let content = content.as_str().and_then(|it| STANDARD.decode(it).ok());
        let content = content.filter(|_| !file.contains('/'));
        let malformed = || Failure::local(format_args!("the Secret `{name}` is malformed"));
        files.insert(file.clone(), Zeroizing::new(content.ok_or_else(malformed)?));
    }
    Ok(Some(files))
}

/// Creates a Secret. Returns `false` if it exists.
pub async fn create(api: &Api, name: &str, files: &Files) -> Result<bool, Failure> {
    let data = files.iter().map(|(file, it)| (file, STANDARD.encode(it)));
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": name },
        "data": data.collect::<BTreeMap<_, _>>(),
    });
    api.create("secrets", &secret).await
}

pub fn read_directory(directory: &Path) -> Result<Files, Failure> {
    let failed = |error| Failure::of_file(directory, error);
    let mut files = Files::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let content = Zeroizing::new(fs::read(entry.path()).map_err(failed)?);
        let name = entry.file_name().into_string();
        let name = name.map_err(|_| Failure::of_file(&entry.path(), "the name is not UTF-8"))?;
        files.insert(name, content);
    }
    Ok(files)
}

pub fn write_directory(directory: &Path, files: &Files) -> Result<(), Failure> {
    create_private_directory(directory)?;
    for (file, content) in files {
        write_new_private(&directory.join(file), content)?;
    }
    Ok(())
}
