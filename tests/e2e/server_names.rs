//! Tests that every node's certificate lists the issuer URL's host, and the DNS names in the
//! cluster setting `server-name`.

use std::{fs, path::Path};

use chancery_tests::{
    chancery::{run, succeed},
    cluster::Cluster,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::extensions::GeneralName;

const ISSUER_HOST: &str = "chancery.test.example";

fn operate(home: &Path, line: &str) {
    let line = format!("{line} --profile profile");
    succeed(home, &Vec::from_iter(line.split(' ')));
}

fn printed(home: &Path, line: &str) -> String {
    let line = format!("{line} --profile profile");
    let output = run(home, &Vec::from_iter(line.split(' ')));
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// The DNS names in the certificate of the node in `directory`.
pub(crate) fn dns_names(directory: &Path) -> Vec<String> {
    let pem = fs::read(directory.join("server.pem")).unwrap();
    let der = CertificateDer::from_pem_slice(&pem).unwrap();
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
    let names = certificate.subject_alternative_name().unwrap().unwrap();
    let names = names.value.general_names.iter();
    names
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewed_added_and_restored_nodes_have_the_configured_names_in_their_certificates() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    assert_eq!(dns_names(&home.join("n1")), [ISSUER_HOST]);
    let refused = printed(&home, "settings set --server-name lb.test:443");
    assert!(refused.contains("without ports"), "{refused}");

    operate(&home, "settings set --server-name lb.test");
    // Changing an unrelated setting must not clear the server names.
    operate(&home, "settings set --ttl 4m");
    let found = printed(&home, "doctor --output json");
    assert!(found.contains("lacks lb.test"), "{found}");
    assert!(found.contains("chancery node renew --all"), "{found}");
    let all = [ISSUER_HOST, "lb.test"];
    operate(&home, "node renew --all --ca ca");
    assert_eq!(dns_names(&home.join("n1")), all);
    let found = printed(&home, "doctor --output json");
    assert!(!found.contains("lacks"), "{found}");

    let added = cluster.join().await;
    assert_eq!(dns_names(&cluster.nodes[added].directory()), all);
    let own = format!("--san {}", cluster.nodes[0].address);
    for (file, options) in [
        ("asked", format!("{own} --profile profile")),
        ("kept", "--profile absent".to_owned()),
    ] {
        let line = format!("node renew n1/admission.json --ca ca --admission {file} {options}");
        succeed(&home, &Vec::from_iter(line.split(' ')));
        succeed(&home, &["join", "--dir", "n1", file]);
        assert_eq!(dns_names(&home.join("n1")), all, "{file}");
    }

    succeed(&home, &["backup", "key"]);
    operate(&home, "backup create backup.age --for backup.pub");
    let restore = "restore backup.age --key backup.key --ca ca --dir restored --name restored \
                   --api 127.0.0.1:1 --peer 127.0.0.1:2 --san 127.0.0.1";
    succeed(&home, &Vec::from_iter(restore.split_whitespace()));
    assert_eq!(dns_names(&home.join("restored")), all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_updates_the_running_nodes_and_lists_the_unreachable_ones() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    let down = cluster.admit();
    operate(&home, "settings set --issuer-url https://id.test");
    let said = printed(&home, "node renew --all --ca ca");
    let summary = format!(
        "1 of 2 nodes did not answer, and keep their certificates: {}",
        cluster.nodes[down].api()
    );
    assert!(said.contains(&summary), "{said}");
    assert_eq!(dns_names(&home.join("n1")), [ISSUER_HOST, "id.test"]);
}
