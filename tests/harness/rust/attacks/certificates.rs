//! Attacks on certificates: ungranted names, other agents' keys, a node's stolen CA key, and
//! privilege escalation with a certificate.

use std::time::{Duration, UNIX_EPOCH};

use chancery_client::{
    CertifiedKey, Client, Error, Idempotence, Identity, Rejected, Verifier, VerifierConfig,
    WorkloadRoots, meta, v1,
};
use chancery_credential::{
    CERTIFICATE_STATEMENT, CertificateStatement, Claims, KeyThumbprint, SigningKey,
};
use rcgen::{
    CertificateParams, CustomExtension, IsCa, Issuer, KeyPair, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use v1::{certificate_service_client::CertificateServiceClient, subject::Subject};

use super::{Fixture, Report};
use crate::{agent::mint, enrolment::try_secret, stop::suspend};

pub(super) async fn run(scene: &Fixture, report: &mut Report) {
    let mallory = scene.patient(&scene.mallory);
    let certified = mallory.certify(&[]).await.unwrap();
    requests(scene, report, &mallory).await;
    as_evidence(scene, report, &mallory.certify(&[]).await.unwrap()).await;
    authorities(scene, report, &mallory).await;
    verified(scene, report, &certified).await;
}

async fn issue(
    client: &Client,
    signing_request: Vec<u8>,
    names: &[&str],
) -> Result<v1::IssueCertificateResponse, Error> {
    let request = v1::IssueCertificateRequest {
        signing_request,
        dns_names: names.iter().map(ToString::to_string).collect(),
    };
    client
        .call(Idempotence::Repeatable, |attempt| {
            let request = request.clone();
            async move { CertificateServiceClient::new(attempt).issue(request).await }
        })
        .await
}

/// Sends malicious certificate requests, which must be refused or gain nothing.
async fn requests(scene: &Fixture, report: &mut Report, mallory: &Client) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = |params: CertificateParams, key: &KeyPair| {
        params.serialize_request(key).unwrap().der().to_vec()
    };

    // The node ignores everything in the CSR except its public key.
    let mut params = CertificateParams::new(vec!["ledger.internal".to_owned()]).unwrap();
    let alice = scene.alice.id.as_str().try_into().unwrap();
    params.subject_alt_names.push(SanType::URI(alice));
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let issued = issue(mallory, request(params, &key), &[]).await.unwrap();
    let (_, leaf) = x509_parser::parse_x509_certificate(&issued.chain[0]).unwrap();
    let names = leaf.subject_alternative_name().unwrap().unwrap();
    let names = format!("{:?}", names.value.general_names);
    let is_own = names.contains("mallory") && !names.contains("alice") && !names.contains("ledger");
    report.holds(
        "an agent is certified by the name of another",
        is_own,
        &|| names.clone(),
    );
    report.holds(
        "an agent becomes a certificate authority",
        !leaf.is_ca(),
        &|| "it is one".to_owned(),
    );

    let mut unproved = request(CertificateParams::default(), &key);
    *unproved.last_mut().unwrap() ^= 1;
    let answer = issue(mallory, unproved, &[]).await;
    report.refused(
        "a key is certified whose owner did not sign",
        "INVALID_FIELD",
        &answer,
    );
    let answer = issue(mallory, vec![0x30; 20_000], &[]).await;
    report.refused("a huge request is read", "INVALID_FIELD", &answer);
    let own = KeyPair::from_pem(&scene.alice.identity().private_key_pem()).unwrap();
    let answer = issue(mallory, request(CertificateParams::default(), &own), &[]).await;
    report.refused(
        "the registered key of another is certified",
        "KEY_IN_USE",
        &answer,
    );

    let plain = request(CertificateParams::default(), &key);
    for (what, name, reason) in [
        (
            "a DNS name is certified that was not granted",
            "ledger.internal",
            "NOT_GRANTED",
        ),
        ("a wildcard is certified", "*.internal", "INVALID_FIELD"),
        (
            "an address is certified as a name",
            "10.0.0.1",
            "INVALID_FIELD",
        ),
    ] {
        let answer = issue(mallory, plain.clone(), &[name]).await;
        report.refused(what, reason, &answer);
    }
    let operator = scene.caller(scene.cluster.operator_identity());
    let answer = issue(&operator, plain.clone(), &[]).await;
    report.refused(
        "an operator is certified as an agent",
        "METHOD_NOT_PERMITTED",
        &answer,
    );
    let answer = issue(&scene.process(), plain, &[]).await;
    report.refused("a stranger is certified", "UNKNOWN_KEY", &answer);
}

/// Tries to gain access to nodes by presenting issued and forged certificates.
async fn as_evidence(scene: &Fixture, report: &mut Report, certified: &CertifiedKey) {
    let holder =
        |chain: &str| scene.caller(Identity::from_pem(&certified.key, Some(chain)).unwrap());
    // An attacker with the first node's CA key also forges the certificate's embedded claims.
    let own = statement_of(certified);
    let key = KeyPair::from_pem(&certified.key).unwrap();
    let thumbprint = KeyThumbprint::of_spki(&key.subject_public_key_info());
    let by_thief = SigningKey::from_seed(&[1; 32]);
    let signed = CertificateStatement::sign(&own.claims, &thumbprint, own.obtained_by, &by_thief);
    let thief = Issuer::new(
        CertificateParams::default(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    let forged = forge(&thief, &key, &own.claims, Some(&signed));
    let forged = pem::encode(&pem::Pem::new("CERTIFICATE", forged));
    report.refused(
        "a forged certificate mints tokens",
        "UNKNOWN_KEY",
        &mint(&holder(&forged)).await,
    );

    let holder = holder(&certified.chain);
    report.refused(
        "a certificate renews itself",
        "UNKNOWN_KEY",
        &holder.certify(&[]).await,
    );
    let minted = mint(&holder).await.unwrap();
    report.holds(
        "a token outlives the certificate that it was obtained by",
        UNIX_EPOCH + Duration::from_secs(minted.expires_at) <= certified.expires_at,
        &|| format!("{minted:?}"),
    );
    let answer = try_secret(&scene.cluster, &holder, &scene.mallory.id).await;
    report.refused(
        "a certificate registers another key",
        "UNKNOWN_KEY",
        &answer,
    );
    // The connection stays open.
    scene.operate(&[
        "token",
        "revoke",
        "--id",
        &certified.token_id,
        "--reason",
        "a test",
    ]);
    report.refused(
        "a revoked certificate mints tokens",
        "CERTIFICATE_REVOKED",
        &mint(&holder).await,
    );
}

/// Tries to change the trusted issuing CAs without authorization.
async fn authorities(scene: &Fixture, report: &mut Report, mallory: &Client) {
    let operator = scene.cluster.operator();
    let request = v1::AuthoritiesRequest::default();
    let known = operator.authorities(request).await.unwrap();
    let certify = |public_key: Vec<u8>| v1::CertifyRequest {
        meta: meta("a test").unwrap(),
        root: known.root.clone(),
        root_crl: known.root_crl.clone(),
        certified: vec![v1::CertifiedAuthority {
            node: 1,
            public_key,
            serial: vec![0x41; 16],
            certificate: known.issuing[0].certificate.clone(),
        }],
    };
    let right = known.issuing[0].public_key.clone();
    let answer = mallory.publish_authorities(certify(right)).await;
    report.refused(
        "an agent says which CAs certify agents",
        "METHOD_NOT_PERMITTED",
        &answer,
    );
    let other = known.issuing[1].public_key.clone();
    let answer = operator.publish_authorities(certify(other)).await;
    report.refused(
        "a node's CA gets another key than it offered",
        "ISSUING_CA_CHANGED",
        &answer,
    );
}

/// Presents certificates forged with the first node's CA key to the SDK's verifier.
async fn verified(scene: &Fixture, report: &mut Report, certified: &CertifiedKey) {
    let verifier = Verifier::follow(&scene.cluster.operator(), VerifierConfig::default());
    verifier.ready(Duration::from_secs(30)).await.unwrap();
    let roots = WorkloadRoots::from_pem(&certified.root).unwrap();
    let alice = scene.alice.at(&scene.cluster, &[0]);
    let (first, second) = (
        alice.certify(&[]).await.unwrap(),
        scene
            .alice
            .at(&scene.cluster, &[1])
            .certify(&[])
            .await
            .unwrap(),
    );
    verifier
        .verify_certificate(&chain(&first.chain), &roots)
        .await
        .unwrap();

    let key = scene.cluster.nodes[0].directory().join("issuing-ca.key");
    let key = KeyPair::from_pem(&std::fs::read_to_string(key).unwrap()).unwrap();
    let ca = chain(&first.chain).remove(1);
    let thief = Issuer::from_ca_cert_der(&ca, key).unwrap();
    let (own, foreign) = (statement_of(&first), statement_of(&second));
    let nobody: chancery_credential::SpiffeId = "spiffe://test.example/nobody".parse().unwrap();
    let other = Claims {
        sub: nobody.clone(),
        client_id: nobody,
        ..own.claims.clone()
    };
    let stolen = KeyPair::from_pem(&first.key).unwrap();
    let new = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let thumbprint = KeyThumbprint::of_spki(&new.subject_public_key_info());
    let by_thief = SigningKey::from_seed(&[1; 32]);
    let signed = |claims: &Claims| {
        CertificateStatement::sign(claims, &thumbprint, own.obtained_by, &by_thief)
    };
    for (what, forged) in [
        (
            "the CA of a node certifies in the name of another node",
            forge(&thief, &stolen, &foreign.claims, Some(&foreign)),
        ),
        (
            "a certificate says one agent, and its claims another",
            forge(&thief, &stolen, &other, Some(&own)),
        ),
        (
            "a certificate has no claims",
            forge(&thief, &stolen, &own.claims, None),
        ),
        (
            "a thief of a node's CA certifies a key of their own",
            forge(&thief, &new, &own.claims, Some(&own)),
        ),
        (
            "a thief of a node's CA signs the claims, too",
            forge(&thief, &new, &own.claims, Some(&signed(&own.claims))),
        ),
        (
            "a thief of a node's CA makes an agent up",
            forge(&thief, &new, &other, Some(&signed(&other))),
        ),
    ] {
        let forged = [CertificateDer::from(forged), ca.clone()];
        let answer = verifier.verify_certificate(&forged, &roots).await;
        report.holds(what, answer.is_err(), &|| format!("{answer:?}"));
    }
    let leaf = chain(&first.chain).remove(0);
    let key = KeyPair::from_pem(&first.key).unwrap();
    let agent = Issuer::from_ca_cert_der(&leaf, key).unwrap();
    let forged = CertificateDer::from(forge(&agent, &new, &own.claims, Some(&own)));
    for (what, presented) in [
        (
            "an agent certifies others",
            vec![forged, leaf.clone(), ca.clone()],
        ),
        ("a certificate comes without its CA", vec![leaf]),
        ("the CA of a node is an agent", vec![ca]),
    ] {
        let answer = verifier.verify_certificate(&presented, &roots).await;
        report.holds(what, answer.is_err(), &|| format!("{answer:?}"));
    }

    suspend(
        &scene.cluster.operator(),
        Subject::Agent(scene.mallory.id.clone()),
    )
    .await;
    let presented = chain(&certified.chain);
    let refused = crate::until::until("the verifier refused it", || async {
        verifier.verify_certificate(&presented, &roots).await.err()
    })
    .await;
    report.holds(
        "a certificate outlives the suspension of its agent",
        matches!(refused, Rejected::Refused(_)),
        &|| format!("{refused:?}"),
    );
}

fn chain(pem: &str) -> Vec<CertificateDer<'static>> {
    let parts = CertificateDer::pem_slice_iter(pem.as_bytes());
    parts.collect::<Result<_, _>>().unwrap()
}

fn statement_of(certified: &CertifiedKey) -> CertificateStatement {
    let leaf = chain(&certified.chain).remove(0);
    let (_, leaf) = x509_parser::parse_x509_certificate(&leaf).unwrap();
    let mut extensions = leaf.extensions().iter();
    extensions
        .find_map(|extension| CertificateStatement::from_extension(extension.value).ok())
        .unwrap()
}

/// Forges a certificate for `key`, with the names and serial number from `claims`.
fn forge(
    ca: &Issuer<'_, KeyPair>,
    key: &KeyPair,
    claims: &Claims,
    statement: Option<&CertificateStatement>,
) -> Vec<u8> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    let serial = [&[1], &claims.jti.as_bytes()[..]].concat();
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    let id = claims.sub.as_str().try_into().unwrap();
    params.subject_alt_names.push(SanType::URI(id));
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    if let Some(statement) = statement {
        let content = statement.to_extension();
        let extension = CustomExtension::from_oid_content(&CERTIFICATE_STATEMENT, content);
        params.custom_extensions.push(extension);
    }
    params.signed_by(key, ca).unwrap().der().to_vec()
}
