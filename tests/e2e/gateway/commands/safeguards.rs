//! What keeps an operator from leaking or losing a secret, or from making a change that has no
//! effect.

use std::fs;

use super::{NEW_SECRET, REFUSED, USAGE, deploy, expect, json};

const ROTATE: &str = "connection rotate api --secret-file new.secret";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_sealed_only_to_confirmed_settings_and_a_current_key() {
    let (mut d, _) = deploy(1).await;
    json(&d, "operator key carol");
    json(
        &d,
        "operator add carol --role admin --public-key carol/identity.pub",
    );
    let carol = "--profile carol --sealing-key g1/sealing-key.pub";
    expect(
        &d,
        &format!("{ROTATE} {carol}"),
        REFUSED,
        "not known to your profile",
    );
    let replace = format!(
        "connection add api --replace --host api.test --host other.test \
         --header 'Authorization: Bearer {{}}' --secret-file new.secret {carol}"
    );
    let replaced = expect(&d, &replace, 0, "removes key-variables API_KEY");
    assert!(replaced.contains("adds other.test"), "{replaced}");

    // The secret file does not exist, which proves that the command refuses before reading it.
    let unread = "connection rotate api --secret-file missing";
    let refusal = expect(&d, unread, REFUSED, "other.test (header authorization");
    let (_, digest) = refusal.split_once("rotate api --confirm ").unwrap();
    let digest = &digest[..32];
    let shortened = format!("{ROTATE} --confirm {}", &digest[..8]);
    expect(&d, &shortened, REFUSED, "do not match");
    expect(&d, &format!("{ROTATE} --confirm {digest}"), 0, "");
    expect(&d, ROTATE, 0, "`chancery connection seal`");

    let new = json(&d, "gateway new-key g1")["id"].clone();
    let newest = format!("the newest key is {}", new.as_str().unwrap());
    expect(&d, "gateway keys g1", 0, &newest);
    let reseal = "gateway reseal g1 --to g1/sealing-key.pub --profile carol";
    expect(&d, reseal, 0, "delete the previous key");
    assert_eq!(d.gateways[0].stop().await, Some(0));
    let api = "--host api.test --query key --secret-file new.secret";
    for stale in [
        ROTATE,
        &format!("connection add b {api}"),
        &format!("connection seal b {api}"),
    ] {
        expect(&d, stale, REFUSED, "may have been retired");
    }
    let current = format!("{ROTATE} --sealing-key g1/sealing-key.pub");
    assert_eq!(json(&d, &current)["sealing_key_id"], new);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_refuses_to_replace_a_gateway_with_one_that_cannot_decrypt_the_secrets() {
    let (mut d, _) = deploy(2).await;
    let (home, flags) = (d.cluster.path(), d.flags());
    assert_eq!(d.gateways[1].stop().await, Some(0));
    fs::remove_dir_all(home.join("g2/sealing-keys")).unwrap();
    json(&d, "gateway init stranger");
    fs::rename(
        home.join("stranger/sealing-keys"),
        home.join("g2/sealing-keys"),
    )
    .unwrap();
    d.gateways[1].start(&flags).await;
    assert_eq!(json(&d, "gateway list")[1]["state"], "cannot open");

    let write = |text: &str| fs::write(home.join("all.toml"), text).unwrap();
    let complete = "[complete]\ngateways = ['*']\n";
    write(complete);
    expect(&d, "apply -f all.toml", USAGE, "remove gateway g1");
    let address = d.gateways[1].address;
    write(&format!(
        "[gateway.next]\npublic-keys = ['g2/identity.pub']\naddresses = ['{address}']\n{complete}"
    ));
    expect(&d, "apply -f all.toml --remove 2", REFUSED, "gateway next");
    assert_eq!(json(&d, "gateway list")[0]["state"], "ready");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_mistakes_are_explained_without_printing_a_secret() {
    let (d, _) = deploy(1).await;
    let write = |text: &str| fs::write(d.cluster.path().join("all.toml"), text).unwrap();
    for entry in [
        format!("[connection.z]\nsecret = '{NEW_SECRET}'"),
        format!("[connection.z]\nsecret = {NEW_SECRET}"),
        format!("[connection]\nz = '{NEW_SECRET}'"),
        format!("connection.z.secret = '{NEW_SECRET}'"),
    ] {
        write(&entry);
        expect(&d, "diff -f all.toml", USAGE, "connection seal");
    }
    for command in ["add", "rotate", "seal"] {
        let line = format!("connection {command} api {NEW_SECRET}");
        expect(&d, &line, USAGE, "--secret-file");
    }

    let add = "gateway add g1 --public-key";
    for (address, expected) in [
        ("https://127.0.0.1:1", "HOST:PORT"),
        ("localhost", "HOST:PORT"),
        ("0.0.0.0:1", "to listen on"),
        ("[::]:1", "to listen on"),
    ] {
        let line = format!("{add} g1/identity.pub --address {address}");
        expect(&d, &line, USAGE, expected);
        write(&format!(
            "[gateway.g1]\npublic-keys = ['g1/identity.pub']\naddresses = ['{address}']"
        ));
        expect(&d, "diff -f all.toml", USAGE, expected);
    }
    json(&d, "gateway init other");
    for (line, code, expected) in [
        ("gateway init other", 1, "keep them"),
        (
            &format!("{add} g1/sealing-key.pub --address 127.0.0.1:1"),
            1,
            "is a sealing key",
        ),
        (
            &format!("{add} other/identity.pub --address 127.0.0.1:1"),
            0,
            "removes its key",
        ),
        (
            "allow b 'api GET /repos/'",
            0,
            "'connection:NAME GET /repos/'",
        ),
        (
            "allow b 'connection:api GET /v1' 'connection:typo GET /'",
            0,
            "",
        ),
        (
            "agent can b connection:typo GET /x",
            0,
            "no connection `typo`",
        ),
        (
            "agent can b connection:api GET /v3",
            REFUSED,
            "chancery allow b 'connection:api GET /v3'",
        ),
    ] {
        expect(&d, line, code, expected);
    }
}
