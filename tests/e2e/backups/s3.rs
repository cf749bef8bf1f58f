//! Backups in S3 and compatible stores.

use std::{
    fs,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, add_owner, register_fleet},
    bucket::BucketServer,
    chancery::{Build, binary},
    cluster::Cluster,
};

use super::{PROFILE, make_key};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_s3_backup_round_trips_and_needs_valid_credentials() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    make_key(&home);
    // Make the backup large enough for a multipart upload.
    let operator = cluster.operator();
    let filler = "x".repeat(250);
    for part in 0..200 {
        let agents = (0..128).map(|number| v1::AgentSpec {
            description: filler.clone(),
            ..Agent::unregistered(&format!("a/{part}/{number}"), "payments").spec()
        });
        if part == 0 {
            add_owner(&operator, "payments").await;
        }
        register_fleet(&operator, agents.collect()).await.unwrap();
    }
    let server = BucketServer::start("backups").await;
    let command = |arguments: &[&str], secret: Option<&str>| {
        let mut command = Command::new(binary());
        command.args(arguments).current_dir(&home);
        command.envs(server.environment());
        if let Some(secret) = secret {
            command.env("AWS_SECRET_ACCESS_KEY", secret);
        }
        let output = command.output().unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        (output.status.code(), told)
    };
    let place = "s3://backups/daily/one.age";
    let create = ["backup", "create", place, "--for", "backup.pub"];
    let create = [&create[..], &PROFILE].concat();
    let (code, told) = command(&create, Some("another"));
    assert_eq!(code, Some(1), "{told}");
    assert!(
        told.contains("SignatureDoesNotMatch") && !told.contains("X-Amz"),
        "{told}"
    );
    let (code, told) = command(&create, None);
    assert_eq!(code, Some(0), "{told}");
    let size = fs::metadata(server.file("backups", "daily/one.age"))
        .unwrap()
        .len();
    assert!(size > 17 << 20, "it has one part: {size} bytes");
    let verify = ["backup", "verify", place, "--key", "backup.key"];
    for (name, value, code) in [
        ("AWS_REGION", "eu-central-1\r", 0),
        ("AWS_SESSION_TOKEN", "a\nb", 1),
    ] {
        let mut command = Command::new(binary());
        command.args(verify).current_dir(&home);
        let output = command
            .envs(server.environment())
            .env(name, value)
            .output()
            .unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{told}");
        assert_eq!(told.contains(name), code == 1, "{told}");
    }
    let (code, told) = command(&verify, None);
    assert_eq!(code, Some(0), "{told}");
    let (code, told) = command(&create, None);
    assert!(
        code == Some(1) && told.contains("never overwritten"),
        "{told}"
    );
    let missing = [
        "backup",
        "verify",
        "s3://backups/none",
        "--key",
        "backup.key",
    ];
    let (code, told) = command(&missing, None);
    assert_eq!(code, Some(1));
    assert!(told.contains("NoSuchKey"), "{told}");
}

/// Starts a mock S3 server that answers `HEAD` and conditional writes with the given statuses.
/// Returns its URL, and a flag that is set when an upload overwrites the object.
async fn occupied_store(head: u16, conditional: u16) -> (String, Arc<AtomicBool>) {
    use axum::{extract::Request, http::StatusCode};
    let replaced = Arc::new(AtomicBool::new(false));
    let noted = replaced.clone();
    let answer = move |request: Request| async move {
        let (request, body) = request.into_parts();
        axum::body::to_bytes(body, usize::MAX).await.unwrap();
        let has_upload = request
            .uri
            .query()
            .is_some_and(|query| query.contains("uploadId"));
        let completes = request.method == "POST" && has_upload;
        let status = match request.method.as_str() {
            "HEAD" => head,
            // Require a checksum, as a bucket with Object Lock does.
            "PUT" if !request.headers.contains_key("x-amz-checksum-sha256") => 400,
            _ if request.uri.path() == "/elsewhere" => 200,
            _ if completes && request.headers.contains_key("if-none-match") => conditional,
            _ => 200,
        };
        noted.fetch_or(completes && status == 200, Ordering::AcqRel);
        let body = "<InitiateMultipartUploadResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                    <UploadId>1</UploadId></InitiateMultipartUploadResult>";
        // The redirect's target ignores the conditional-write header.
        let headers = [("etag", "1"), ("location", "/elsewhere?uploadId=1")];
        (StatusCode::from_u16(status).unwrap(), headers, body)
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    (url, replaced)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_not_overwritten_even_if_the_store_mishandles_conditional_writes() {
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    make_key(&home);
    for (store, head, conditional, why) in [
        ("ignores the condition", 200, 200, "never overwritten"),
        ("can only be written", 403, 412, "never overwritten"),
        ("redirects", 403, 307, "307"),
        (
            "can only be written, and rejects the condition",
            403,
            501,
            "cannot tell whether the object already exists",
        ),
    ] {
        let (url, replaced) = occupied_store(head, conditional).await;
        let build = Build::this()
            .with("AWS_ENDPOINT_URL_S3", url)
            .with("AWS_ACCESS_KEY_ID", "a-key")
            .with("AWS_SECRET_ACCESS_KEY", "a-secret");
        let create = [
            "backup",
            "create",
            "s3://backups/one",
            "--for",
            "backup.pub",
        ];
        let output = build.run(&home, &[&create[..], &PROFILE].concat());
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(told.contains(why), "a store that {store}: {told}");
        assert!(!replaced.load(Ordering::Acquire), "a store that {store}");
    }
}

/// Starts a mock S3 server that creates an object only with exactly this encryption and KMS key.
/// Like S3, it rejects those headers on other requests. Returns its URL.
async fn encrypting_store(required: [Option<&'static str>; 2]) -> String {
    use axum::{extract::Request, http::StatusCode};
    let answer = move |request: Request| async move {
        let (request, body) = request.into_parts();
        axum::body::to_bytes(body, usize::MAX).await.unwrap();
        let requested = ["", "-aws-kms-key-id"].map(|suffix| {
            let name = format!("x-amz-server-side-encryption{suffix}");
            request.headers.get(name).map(|it| it.to_str().unwrap())
        });
        let continues = request
            .uri
            .query()
            .is_some_and(|it| it.contains("uploadId"));
        let creates = request.method != "HEAD" && !continues;
        let (status, body) = match creates {
            true if requested != required => (403, "<Error><Code>AccessDenied</Code></Error>"),
            false if requested != [None; 2] => (400, "<Error><Code>InvalidArgument</Code></Error>"),
            false if request.method == "HEAD" => (404, ""),
            _ => (200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"),
        };
        (StatusCode::from_u16(status).unwrap(), [("etag", "1")], body)
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_and_exports_request_the_encryption_that_a_bucket_requires() {
    const ALGORITHM: &str = "AWS_SERVER_SIDE_ENCRYPTION";
    const KEY: &str = "AWS_SSE_KMS_KEY_ID";
    let cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    make_key(&home);
    for (algorithm, key) in [("AES256", None), ("aws:kms", Some("alias/audit"))] {
        let url = encrypting_store([Some(algorithm), key]).await;
        let account = Build::this()
            .with("AWS_ENDPOINT_URL_S3", url)
            .with("AWS_ACCESS_KEY_ID", "a-key")
            .with("AWS_SECRET_ACCESS_KEY", "a-secret");
        let with =
            |algorithm: &str, key: &str| account.clone().with(ALGORITHM, algorithm).with(KEY, key);
        for line in [
            "backup create s3://audit/one --for backup.pub".to_owned(),
            format!("export s3://audit/history --once --state state-{algorithm}"),
        ] {
            let command = Vec::from_iter(line.split(' ').chain(PROFILE));
            for (build, remedy) in [
                (
                    with("", ""),
                    "requires encryption, set AWS_SERVER_SIDE_ENCRYPTION",
                ),
                (with("kms", ""), "to AES256, aws:kms or"),
                (
                    with("", "alias/audit"),
                    "needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms",
                ),
                (with("aws:kms", "alias/é"), "not allowed"),
                (with("aws:kms", "alias/other"), "kms:Decrypt"),
            ] {
                let output = build.run(&home, &command);
                let told = String::from_utf8(output.stderr).unwrap();
                assert!(
                    output.status.code() == Some(1) && told.contains(remedy),
                    "{line}: {told}"
                );
            }
            with(algorithm, key.unwrap_or_default()).succeed(&home, &command);
        }
    }
}
