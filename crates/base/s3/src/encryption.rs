//! Server-side encryption (SSE-S3 and SSE-KMS), which a bucket's policy may require.

use object_store::aws::AmazonS3Builder;

use super::variable;

const ALGORITHM: &str = "AWS_SERVER_SIDE_ENCRYPTION";
const KMS_KEY: &str = "AWS_SSE_KMS_KEY_ID";
const BUCKET_KEY: &str = "AWS_SSE_BUCKET_KEY_ENABLED";

/// Adds the encryption that the environment requests. A variable without effect is an error.
pub(super) fn configure(mut builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    let uses_kms = match variable(ALGORITHM).as_deref() {
        None | Some("AES256") => false,
        Some("aws:kms" | "aws:kms:dsse") => true,
        Some(_) => {
            return Err(format!(
                "set {ALGORITHM} to AES256, aws:kms or aws:kms:dsse"
            ));
        }
    };
    for name in [ALGORITHM, KMS_KEY, BUCKET_KEY] {
        let Some(value) = variable(name) else {
            continue;
        };
        if name != ALGORITHM && !uses_kms {
            return Err(format!("{name} needs {ALGORITHM}=aws:kms"));
        }
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("{name} contains a character that is not allowed"));
        }
        let key = name.to_ascii_lowercase().parse();
        builder = builder.with_config(key.map_err(|error| format!("{name}: {error}"))?, value);
    }
    Ok(builder)
}

/// Adds a remedy to the error of an upload, because S3 does not say which condition denied it.
pub(super) fn with_remedy(error: String) -> String {
    if !error.starts_with("AccessDenied") {
        return error;
    }
    let remedy = match variable(ALGORITHM).as_deref() {
        None => format!("if the bucket's policy requires encryption, set {ALGORITHM}"),
        Some("AES256") => format!("check that the bucket's policy allows {ALGORITHM}=AES256"),
        Some(_) => format!(
            "check that the bucket's policy allows the key in {KMS_KEY}, and that the account has \
             kms:GenerateDataKey and kms:Decrypt for it"
        ),
    };
    format!("{error}; {remedy}")
}
