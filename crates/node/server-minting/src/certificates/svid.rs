//! The contents of an agent's certificate (the X.509-SVID standard).

use std::{fmt, str::FromStr, time::Duration};

use aws_lc_rs::digest::{SHA256, digest};
use chancery_credential::{CERTIFICATE_STATEMENT, CertificateStatement, Claims};
use chancery_keystore::CertificateKey;
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber,
};
use time::OffsetDateTime;

use super::signing_request::SigningRequest;

/// The placeholder `aud` in a certificate's claims, since a certificate has no particular audience.
pub const AUDIENCE: &str = "x509-svid";

/// How far certificates and revocation lists are backdated, because TLS libraries allow no clock
/// skew.
pub(super) const BACKDATED: Duration = Duration::from_secs(60);

/// `ub-common-name` (RFC 5280, appendix A.1).
const MAX_COMMON_NAME: usize = 64;

/// A DNS name (RFC 1123 §2.1) in a certificate, without a wildcard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsName(String);

impl fmt::Display for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for DnsName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let is_label = |label: &str| {
            !label.is_empty()
                && label.len() <= 63
                && !label.starts_with('-')
                && !label.ends_with('-')
                && (label.bytes())
                    .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        };
        let is_name = text.len() <= 253 && text.split('.').all(is_label);
        // An IP address is no name.
        let last = text.rsplit('.').next().unwrap_or_default();
        let is_address = last.bytes().all(|byte| byte.is_ascii_digit());
        if is_name && !is_address {
            Ok(Self(text.to_owned()))
        } else {
            Err("expected a DNS name in lower case, without a wildcard")
        }
    }
}

/// Signs the certificate of an agent. It has the agent's id as its only URI, and the statement in an
/// extension for verifiers that know it; others pass over it.
pub(super) fn certificate(
    statement: &CertificateStatement,
    names: &[DnsName],
    request: &SigningRequest,
    ca: &Issuer<'_, CertificateKey>,
) -> Result<Vec<u8>, rcgen::Error> {
    let claims = &statement.claims;
    let mut params = params_for(claims.sub.as_str(), claims.iat, claims.exp)?;
    let subject = &mut params.distinguished_name;
    subject.push(DnType::CommonName, common_name(claims.sub.as_str()));
    params.serial_number = Some(SerialNumber::from_slice(&serial_of(claims)));
    for name in names {
        let name = name.0.as_str().try_into()?;
        params.subject_alt_names.push(SanType::DnsName(name));
    }
    params
        .custom_extensions
        .push(CustomExtension::from_oid_content(
            &CERTIFICATE_STATEMENT,
            statement.to_extension(),
        ));
    Ok(params.signed_by(&request.key, ca)?.der().to_vec())
}

/// The common name, for servers that cannot read a URI, such as PostgreSQL: the SPIFFE ID, or its
/// SHA-256 in hex if the ID is too long. A truncated ID could name another agent.
///
/// Neither form is a valid host name, so a client that falls back to the common name cannot take
/// the agent for a host.
fn common_name(id: &str) -> String {
    if id.len() <= MAX_COMMON_NAME {
        return id.to_owned();
    }
    let hash = digest(&SHA256, id.as_bytes());
    hash.as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Signs a certificate for the node itself. It has no statement extension, so it cannot
/// authenticate a caller to a node or service.
pub(super) fn certificate_of_node(
    id: &str,
    key: &KeyPair,
    issued_at: u64,
    expires_at: u64,
    ca: &Issuer<'_, CertificateKey>,
) -> Result<Vec<u8>, rcgen::Error> {
    let params = params_for(id, issued_at, expires_at)?;
    Ok(params.signed_by(key, ca)?.der().to_vec())
}

/// The parameters common to all workload certificates. Times are in seconds since the Unix epoch.
fn params_for(
    id: &str,
    issued_at: u64,
    expires_at: u64,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.subject_alt_names = vec![SanType::URI(id.try_into()?)];
    params.not_before = time(issued_at.saturating_sub(BACKDATED.as_secs()))?;
    // `notAfter` is inclusive (RFC 5280 §4.1.2.5).
    params.not_after = time(expires_at.saturating_sub(1))?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// The serial number: the byte 1 followed by the credential's id, so that it is positive and has a
/// fixed length.
pub(super) fn serial_of(claims: &Claims) -> [u8; 17] {
    serial(claims.jti)
}

pub(super) fn serial(id: chancery_credential::TokenId) -> [u8; 17] {
    let mut serial = [1; 17];
    if let Some(rest) = serial.get_mut(1..) {
        rest.copy_from_slice(id.as_bytes());
    }
    serial
}

fn time(seconds: u64) -> Result<OffsetDateTime, rcgen::Error> {
    let seconds = i64::try_from(seconds).map_err(|_| rcgen::Error::Time)?;
    OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| rcgen::Error::Time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_name_is_the_id_or_its_hash() {
        let longest = format!("spiffe://example.org/{}", "a".repeat(43));
        assert_eq!(common_name(&longest), longest);
        let hashed = common_name(&format!("{longest}a"));
        assert_eq!(
            hashed,
            "ece1b762e3eb568d76742cf8b7626b0b2c81f475f5b1cceafdd724244484b14a"
        );
        assert!(longest.parse::<DnsName>().is_err() && hashed.parse::<DnsName>().is_err());
    }

    #[test]
    fn a_dns_name_must_name_a_single_host() {
        for name in ["billing", "billing.prod.example.org", "a-1.b"] {
            assert_eq!(name.parse::<DnsName>().unwrap().to_string(), name);
        }
        for wrong in [
            "",
            "*.example.org",
            "Billing",
            "a..b",
            "-a",
            "10.0.0.1",
            "a_b",
            "a b",
        ] {
            assert!(wrong.parse::<DnsName>().is_err(), "{wrong}");
        }
    }
}
