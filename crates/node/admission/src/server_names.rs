//! The names in a server certificate. They come from the operator and the cluster's settings, never
//! from the node's request.

use std::{fmt, net::IpAddr, str::FromStr};

use rcgen::SanType;
use rustls::{client::verify_server_name, pki_types::ServerName, server::ParsedCertificate};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName};

use super::{
    error::AdmissionError,
    root::{crypto, der_of},
};

/// A DNS name or an IP address, as a subject alternative name (RFC 5280 §4.2.1.6).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubjectName(ServerName<'static>);

impl SubjectName {
    pub(super) fn san(&self) -> Result<SanType, AdmissionError> {
        match &self.0 {
            ServerName::DnsName(name) => name
                .as_ref()
                .to_owned()
                .try_into()
                .map(SanType::DnsName)
                .map_err(|_| AdmissionError::Name(name.as_ref().to_owned())),
            ServerName::IpAddress(address) => Ok(SanType::IpAddress(IpAddr::from(*address))),
            other => Err(AdmissionError::Name(format!("{other:?}"))),
        }
    }
}

impl FromStr for SubjectName {
    type Err = AdmissionError;

    fn from_str(text: &str) -> Result<Self, AdmissionError> {
        let bare = text.trim_start_matches('[').trim_end_matches(']');
        ServerName::try_from(bare.to_owned())
            .map(Self)
            .map_err(|_| AdmissionError::Name(text.to_owned()))
    }
}

impl fmt::Display for SubjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.to_str())
    }
}

/// The host of an address `host:port`.
///
/// # Errors
/// [`AdmissionError::Address`].
pub fn host_of(address: &str) -> Result<SubjectName, AdmissionError> {
    let invalid = || AdmissionError::Address(address.to_owned());
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    match port.parse::<u16>() {
        Ok(1..) => host.parse().map_err(|_| invalid()),
        _ => Err(invalid()),
    }
}

/// The `required` names for which clients would reject the first certificate in `chain`.
///
/// # Errors
/// The certificate is malformed.
pub fn missing_names(
    chain: &str,
    required: &[SubjectName],
) -> Result<Vec<SubjectName>, AdmissionError> {
    let der = der_of(chain)?.into();
    let certificate = ParsedCertificate::try_from(&der).map_err(crypto)?;
    let is_missing = |name: &&SubjectName| verify_server_name(&certificate, &name.0).is_err();
    Ok(required.iter().filter(is_missing).cloned().collect())
}

/// The names in a server certificate.
pub(super) fn names_of(
    certificate: &X509Certificate<'_>,
) -> Result<Vec<SubjectName>, AdmissionError> {
    let names = certificate.subject_alternative_name();
    let names = names.map_err(|error| AdmissionError::Crypto(error.to_string()))?;
    let names = names.map_or(&[][..], |names| &names.value.general_names);
    let read = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => name.parse(),
        GeneralName::IPAddress(bytes) => {
            let address = (<[u8; 4]>::try_from(*bytes).map(IpAddr::from))
                .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            let address = address.map_err(|_| AdmissionError::Name(hex::encode(bytes)))?;
            Ok(SubjectName(ServerName::from(address)))
        }
        other => Err(AdmissionError::Name(format!("{other:?}"))),
    };
    names.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_hosts_without_a_port() {
        for good in [
            "node-1.example.org",
            "127.0.0.1",
            "::1",
            "[2001:db8::1]",
            "localhost",
        ] {
            assert!(good.parse::<SubjectName>().is_ok(), "{good}");
        }
        for bad in ["", "node-1:7443", "*", "a b", "https://a", "-a"] {
            assert!(bad.parse::<SubjectName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        assert_eq!(host_of("[::1]:7443").unwrap(), "::1".parse().unwrap());
        assert_eq!(
            host_of("node-1.example.org:1").unwrap().to_string(),
            "node-1.example.org"
        );
        for bad in ["node-1", "node-1:", "node-1:0", "node-1:70000", ":7443"] {
            assert!(host_of(bad).is_err(), "{bad}");
        }
    }
}
