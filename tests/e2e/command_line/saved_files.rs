//! Every command reads files correctly in all forms in which editors, shells and other tools save
//! them.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
};

use chancery_tests::{
    agent::AUDIENCE,
    chancery::{json, run, succeed},
    cluster::{Cluster, TRUST_DOMAIN},
};

use super::shell::stderr;

/// A text encoding: its description, and a function that encodes text in it.
type Form = (&'static str, fn(&str) -> Vec<u8>);

const FORMS: [Form; 5] = [
    ("with a byte order mark and CRLF", |text| {
        [b"\xef\xbb\xbf", text.replace('\n', "\r\n").as_bytes()].concat()
    }),
    ("as PowerShell's > saves it", |text| {
        utf_16(&text.replace('\n', "\r\n"), u16::to_le_bytes)
    }),
    ("in UTF-16, big-endian", |text| {
        utf_16(text, u16::to_be_bytes)
    }),
    ("with trailing spaces", |text| {
        text.replace('\n', "  \n").into_bytes()
    }),
    ("with empty rows around it", |text| {
        format!("\n\n{text}\n\n").into_bytes()
    }),
];

fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let units = "\u{feff}".encode_utf16().chain(text.encode_utf16());
    units.flat_map(bytes).collect()
}

/// The JWKS of an identity provider (RFC 7515, appendix A.3).
const KEYS: &str = r#"{"keys": [{
    "kty": "EC", "crv": "P-256", "kid": "1",
    "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
    "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"
}]}
"#;

/// A key that signs what is posted to a webhook.
const WEBHOOK_KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n";

/// Rewrites files in the text encoding `form`, keeping their permissions.
fn save(home: &Path, files: &[&str], form: fn(&str) -> Vec<u8>) {
    for file in files {
        let file = home.join(file);
        let text = chancery_files::read(&file, 1 << 20).unwrap();
        fs::write(file, form(&text)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_reads_files_in_every_text_encoding() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    let api = cluster.nodes[0].api();
    let address = cluster.nodes[0].address.to_string();
    succeed(&home, &["owner", "add", "payments", "--profile", "profile"]);
    // The run for each encoding adds nodes that never start.
    let signers = run(&home, &["checkpoint", "keys", "--profile", "profile"]);
    assert!(signers.status.success(), "{}", stderr(&signers));
    let signers = String::from_utf8(signers.stdout).unwrap();
    for (number, (how, form)) in FORMS.into_iter().enumerate() {
        println!("{how}");
        // Runs a command line, in which `@` stands for the number of the form.
        let command = |line: &str| {
            let line = line.replace("@", &number.to_string());
            let line = line.replace("AUDIENCE", AUDIENCE).replace("API", &api);
            let line = line.replace("ADDRESS", &address);
            let line = line.replace("spiffe:/", &format!("spiffe://{TRUST_DOMAIN}"));
            let words: Vec<&str> = line.split(' ').collect();
            succeed(&home, &words);
        };
        save(
            &home,
            &[
                "profile/client.toml",
                "profile/root.pem",
                "profile/identity.key",
                "profile/identity.pem",
                "ca/root.key",
                "ca/root.pem",
            ],
            form,
        );
        command("key protect ca/root.key");
        command("whoami --endpoint API --root profile/root.pem --identity profile/identity.key");
        for who in ["agent", "other", "more", "fleet", "operator", "service"] {
            command(&format!("agent key {who}@ --profile profile"));
            save(&home, &[&format!("{who}{number}/identity.pub")], form);
        }
        command(
            "agent register spiffe://a@ --owner payments --public-key other@/identity.pub --profile \
             profile",
        );
        command("agent update spiffe://a@ --public-key agent@/identity.pub --profile profile");
        let fleet = format!("spiffe://{TRUST_DOMAIN}/f{number} fleet{number}/identity.pub\n");
        fs::write(home.join("fleet"), form(&fleet)).unwrap();
        command("agent register-fleet fleet --owner payments --profile profile");
        command(
            "operator add o@ --role auditor --public-key operator@/identity.pub --profile profile",
        );
        command("operator update o@ --add-key more@/identity.pub --profile profile");
        command(
            "service add s@ --audience AUDIENCE --public-key service@/identity.pub --profile profile",
        );
        command("gateway init g@ --profile profile");
        fs::write(home.join("secret"), form("sk-12345678\n")).unwrap();
        for file in ["identity.pub", "sealing-key.pub"] {
            save(&home, &[&format!("g{number}/{file}")], form);
        }
        command(
            "connection add c@ --host api.test --query key --secret-file secret --sealing-key \
             g@/sealing-key.pub --profile profile",
        );
        command("gateway add g@ --public-key g@/identity.pub --address API --profile profile");
        command("agent key late@ --profile profile");
        save(&home, &[&format!("late{number}/identity.pub")], form);
        command("service update s@ --add-key late@/identity.pub --profile profile");

        let grant = format!("{AUDIENCE} ledger:read");
        let id = format!("spiffe://{TRUST_DOMAIN}/a{number}");
        succeed(
            &home,
            &[
                "agent",
                "update",
                &id,
                "--grant",
                &grant,
                "--profile",
                "profile",
            ],
        );
        command("token mint --audience AUDIENCE --scope ledger:read --out token@ --profile agent@");
        let (token, certificate) = (
            format!("token{number}"),
            format!("agent{number}/identity.pem"),
        );
        save(&home, &[&token, &certificate], form);
        command("token inspect token@");
        command(
            "token verify token@ --audience AUDIENCE --certificate agent@/identity.pem --profile profile",
        );
        let claims = json(&home, &["token", "inspect", &token]);
        let id = claims["claims"]["jti"].as_str().unwrap();
        command(&format!("prove {id} --out proof@.tlog --profile profile"));
        fs::write(home.join("signers"), form(&signers)).unwrap();
        save(&home, &[&format!("proof{number}.tlog")], form);
        command("prove check proof@.tlog --keys signers");
        fs::write(home.join("hook"), form(WEBHOOK_KEY)).unwrap();
        fs::set_permissions(home.join("hook"), Permissions::from_mode(0o600)).unwrap();
        // Nothing listens at the webhook URL, and there are no findings to deliver.
        command(
            "findings --webhook https://127.0.0.1:1 --webhook-key hook --webhook-roots profile/root.pem \
             --profile profile",
        );
        command("token revoke token@ --reason tried --profile profile");
        command(
            "token mint --audience AUDIENCE --scope ledger:read --dpop-key agent@/identity.key --out \
             bound@ --profile agent@",
        );
        let (bound, key) = (
            format!("bound{number}"),
            format!("agent{number}/identity.key"),
        );
        save(&home, &[&bound], form);
        let proof = [
            "token",
            "proof",
            "GET",
            AUDIENCE,
            &bound,
            "--dpop-key",
            &key,
        ];
        let proof = String::from_utf8(run(&home, &proof).stdout).unwrap();
        fs::write(home.join(format!("proof{number}")), form(&proof)).unwrap();
        command(
            "token redeem bound@ --audience AUDIENCE --proof proof@ --proof-for GET AUDIENCE --profile \
             profile",
        );

        for secret in ["enrols", "runs"] {
            command(&format!(
                "agent secret a@ --out {secret}@ --profile profile"
            ));
            save(&home, &[&format!("{secret}{number}")], form);
        }
        command("agent enrol enrols@ enrolled@");
        command("agent run a@ --secret runs@ -- true");

        command("backup key --out backup@.key");
        let halves = [format!("backup{number}.key"), format!("backup{number}.pub")];
        save(&home, &halves.each_ref().map(String::as_str), form);
        command("backup create backup@.age --for backup@.pub --profile profile");
        command("backup verify backup@.age --key backup@.key");

        fs::write(home.join("keys"), form(KEYS)).unwrap();
        for (option, file) in [("--key-set", "keys"), ("--roots", "profile/root.pem")] {
            // Nothing listens at this issuer URL.
            let issuer = format!("https://127.0.0.1:{}", number + 1);
            let rule = "a claim=value";
            let put = ["platform", "put", "ci", "--issuer", &issuer, "--rule", rule];
            let put = [&put[..], &[option, file, "--profile", "profile"]].concat();
            succeed(&home, &put);
        }
        let put = "trust-domain put other@.example --bundle-url https://API --profile profile";
        command(&format!("{put} --bundle keys"));
        command(&format!("{put} --roots profile/root.pem"));
        let access = "platform access --token-file none --profile profile";
        let access = run(&home, &access.split(' ').collect::<Vec<_>>());
        let access = String::from_utf8(access.stdout).unwrap();
        fs::write(home.join("access"), form(&access)).unwrap();
        let no_token = run(
            &home,
            &["agent", "run", "--platform", "access", "--", "true"],
        );
        let said = stderr(&no_token);
        assert!(
            said.contains("the identity provider's token `none`"),
            "{how}: {said}"
        );

        command(&format!(
            "node request --dir m@ --name m@ --api ADDRESS:75{number}1 --peer ADDRESS:75{number}2"
        ));
        save(&home, &[&format!("m{number}/request.json")], form);
        command(
            "node add --request m@/request.json --san ADDRESS --ca ca --admission m@.json --profile profile",
        );
        save(&home, &[&format!("m{number}.json")], form);
        command("node renew m@.json --san ADDRESS --ca ca --admission renewed@.json");
        command("join --dir m@ m@.json");
        command(
            "init --request m@/request.json --san ADDRESS --trust-domain other.example \
             --issuer-url https://other.example --operator root --ca ca-@ --profile profile-@ \
             --admission other@.json",
        );
    }

    // A node starts with all of its files in each form.
    for (how, form) in FORMS {
        println!("a node's files, {how}");
        cluster.nodes[0].kill();
        save(
            &home,
            &[
                "n1/node.toml",
                "n1/admission.json",
                "n1/peer.key",
                "n1/server.key",
                "n1/server.pem",
            ],
            form,
        );
        cluster.start(0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_for_a_non_utf8_or_empty_fleet_file_name_the_file_and_the_cause() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    fs::write(
        home.join("latin"),
        b"spiffe://a.example/x x.pub\n# gr\xfc\xdfe\n",
    )
    .unwrap();
    fs::write(home.join("empty"), "\n# nobody yet\n").unwrap();
    let fleet = |file| {
        let order = ["agent", "register-fleet", file, "--owner", "payments"];
        stderr(&run(home, &order))
    };
    let latin = fleet("latin");
    assert!(
        latin.contains("`latin`") && latin.contains("line 2"),
        "{latin}"
    );
    assert!(latin.contains("save the file as UTF-8"), "{latin}");
    let empty = fleet("empty");
    assert!(empty.contains("`empty` lists no agent"), "{empty}");
}

fn openssl(home: &Path, line: &str) {
    let output = Command::new("openssl")
        .args(line.split(' '))
        .current_dir(home)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "openssl {line}: {}",
        stderr(&output)
    );
}

/// Keys and certificates of other tools, with their usual file names and formats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_can_mint_with_keys_and_certificates_generated_by_openssl() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let api = cluster.nodes[0].api();
    succeed(&home, &["owner", "add", "payments", "--profile", "profile"]);
    let grant = format!("{AUDIENCE} ledger:read");
    for (name, made_by, key, certificate) in [
        (
            "sec1",
            "ecparam -name prime256v1 -genkey -noout",
            "tls.key",
            "tls.crt",
        ),
        (
            "parameters",
            "ecparam -name secp384r1 -genkey",
            "x.key",
            "x.pem",
        ),
        (
            "pkcs1",
            "genrsa -traditional",
            "privkey.pem",
            "fullchain.pem",
        ),
        (
            "ed25519",
            "genpkey -algorithm ed25519",
            "identity.key",
            "identity.cer",
        ),
    ] {
        fs::create_dir(home.join(name)).unwrap();
        let (key, certificate) = (format!("{name}/{key}"), format!("{name}/{certificate}"));
        openssl(&home, &format!("{made_by} -out {key}"));
        fs::set_permissions(home.join(&key), Permissions::from_mode(0o600)).unwrap();
        openssl(
            &home,
            &format!("req -x509 -new -key {key} -subj /CN=x -days 2 -out {certificate}"),
        );
        let id = format!("spiffe://{TRUST_DOMAIN}/{name}");
        let register = [
            "agent", "register", &id, "--owner", "payments", "--grant", &grant,
        ];
        let by_key = ["--public-key", &certificate, "--profile", "profile"];
        succeed(&home, &[&register[..], &by_key].concat());

        let token = format!("{name}/token");
        let mint = [
            "token",
            "mint",
            "--audience",
            AUDIENCE,
            "--scope",
            "ledger:read",
        ];
        let to = [
            "--identity",
            &key,
            "--root",
            "profile/root.pem",
            "--endpoint",
            &api,
        ];
        let minted = run(&home, &[&mint[..], &["--out", &token], &to].concat());
        assert!(minted.status.success(), "{name}: {}", stderr(&minted));
        assert_eq!(stderr(&minted), "", "{name}");
        let verify = [
            "token",
            "verify",
            &token,
            "--audience",
            AUDIENCE,
            "--profile",
            "profile",
        ];
        let verified = json(
            &home,
            &[&verify[..], &["--certificate", &certificate]].concat(),
        );
        assert_eq!(verified["valid"], true, "{name}: {verified}");

        // Without a certificate there is a warning that the token's binding cannot be checked.
        fs::remove_file(home.join(&certificate)).unwrap();
        let minted = run(&home, &[&mint[..], &to].concat());
        assert!(minted.status.success(), "{name}: {}", stderr(&minted));
        assert!(
            stderr(&minted).contains("no certificate next to"),
            "{name}: {}",
            stderr(&minted)
        );
    }

    openssl(
        &home,
        "genpkey -algorithm ed25519 -aes256 -pass pass:secret -out locked.key",
    );
    let locked = ["whoami", "--identity", "locked.key", "--profile", "profile"];
    let refused = stderr(&run(&home, &locked));
    assert!(refused.contains("openssl pkey -in"), "{refused}");
}

/// A fleet that needs several messages is registered in part, and then as a whole.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_fleet_that_was_registered_in_part_can_be_registered_again() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    succeed(&home, &["owner", "add", "payments", "--profile", "profile"]);
    let line = |number: usize| {
        let key = chancery_client::Identity::generate().unwrap();
        fs::write(home.join(format!("{number}.pem")), key.certificate_pem()).unwrap();
        format!("spiffe://{TRUST_DOMAIN}/f{number}, {number}.pem\n")
    };
    let lines: Vec<String> = (1..=300).map(line).collect();
    // Long descriptions fill a message before 256 agents do.
    let description = "d".repeat(250);
    let register = |text: &str, owner: &str| {
        fs::write(home.join("fleet"), text).unwrap();
        let order = ["agent", "register-fleet", "fleet", "--owner", owner];
        let bounds = ["--description", &description, "--expires", "1h"];
        run(
            &home,
            &[&order[..], &bounds, &["--profile", "profile"]].concat(),
        )
    };
    let count = || {
        let list = json(&home, &["agent", "list", "--profile", "profile"]);
        list.as_array().unwrap().len()
    };

    let twice = format!("{}{}", lines.concat(), lines[7]);
    let refused = register(&twice, "payments");
    assert!(
        stderr(&refused).contains("line 301"),
        "{}",
        stderr(&refused)
    );
    let refused = register(&lines.concat(), "nobody");
    assert!(
        stderr(&refused).contains("line 1 of `fleet`"),
        "{}",
        stderr(&refused)
    );
    assert_eq!(count(), 0);

    assert!(
        register(&lines[..220].concat(), "payments")
            .status
            .success()
    );
    assert_eq!(count(), 220);
    let whole = register(&lines.concat(), "payments");
    assert!(whole.status.success(), "{}", stderr(&whole));
    assert!(stderr(&whole).contains("300 of 300"), "{}", stderr(&whole));
    assert_eq!(count(), 300);

    // The 250th agent has another key now.
    let mut other = lines.clone();
    other[249] = other[249].replace("250.pem", "1.pem");
    let conflict = register(&other.concat(), "payments");
    assert_eq!(conflict.status.code(), Some(3), "{}", stderr(&conflict));
    assert!(
        stderr(&conflict).contains("line 250 of"),
        "{}",
        stderr(&conflict)
    );
}
