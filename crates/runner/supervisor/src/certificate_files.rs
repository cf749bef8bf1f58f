//! Writes and renews the TLS certificate files of the program that `agent run` starts.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{Failure, Kind};
use chancery_client::{BootTime, CertifiedKey, Client, Error, RetryPolicy, SystemClock, reasons};
use chancery_files::managed::create_private_directory;

use crate::svid;

/// The maximum length of the DNS names in a certificate directory's name.
const MAX_NAME: usize = 200;
/// How long an optional certificate waits for an issuing CA. Nodes load a new one within a second.
const ISSUING_CA_WAIT: Duration = Duration::from_secs(3);

/// Writes and renews the X.509 certificate files of the supervised program.
pub(crate) struct CertificateFiles {
    directory: PathBuf,
    dns_names: Vec<String>,
    /// When the current certificate was written, and when to renew it.
    written: Option<Written>,
    /// Whether the program started before its first certificate could be issued.
    is_deferred: bool,
}

struct Written {
    at: BootTime,
    renew_after: Duration,
}

impl CertificateFiles {
    /// Creates a subdirectory for this set of DNS names, because several programs may share `home`.
    pub(crate) fn in_home(home: &Path, mut dns_names: Vec<String>) -> Result<Self, Failure> {
        dns_names.sort();
        let names: String = dns_names.join("+").chars().take(MAX_NAME).collect();
        let directory = match &*names {
            "" => home.join("certificate"),
            names => home.join(format!("certificate-{names}")),
        };
        create_private_directory(&directory)?;
        Ok(Self {
            directory,
            dns_names,
            written: None,
            is_deferred: false,
        })
    }

    /// The certificate's directory, or `None` if the cluster issues no certificates.
    pub(crate) fn directory(&self) -> Option<&Path> {
        (self.written.is_some() || self.is_deferred).then_some(&self.directory)
    }

    /// Marks the certificate as revoked, so that the next [`Self::write`] replaces it.
    pub(crate) const fn invalidate(&mut self) {
        self.written = None;
    }

    /// Removes a revoked certificate that was not replaced.
    pub(crate) fn remove_invalid(&self) {
        if self.written.is_none() {
            svid::remove(&self.directory);
        }
    }

    /// Writes the first certificate. A program without DNS names may not need one, so it also starts
    /// while no node can issue it. That failure is returned as a warning.
    pub(crate) async fn write_first(
        &mut self,
        client: &Client,
    ) -> Result<Option<Failure>, Failure> {
        match self.write(client).await {
            Err(failure) if failure.kind == Kind::Outage && self.dns_names.is_empty() => {
                self.is_deferred = true;
                Ok(Some(failure))
            }
            written => written.map(|()| None),
        }
    }

    /// Writes a certificate if there is no valid one, or if half of its lifetime is over.
    pub(crate) async fn write(&mut self, client: &Client) -> Result<(), Failure> {
        if self.written.as_ref().is_some_and(Written::is_fresh) {
            return Ok(());
        }
        let certified = match self.request(client).await {
            Ok(certified) => certified,
            Err(error) if issues_no_certificates(&error) && self.dns_names.is_empty() => {
                return Ok(());
            }
            // The message names no node, so that repeated failures are reported once.
            Err(error) if lacks_issuing_ca(&error) => {
                return Err(Failure {
                    message:
                        "no reachable node has a valid issuing CA, so the agent gets no X.509 \
                              certificate. Tokens and connections are not affected"
                            .to_owned(),
                    ..Failure::from(error)
                        .next("ask an admin to run `chancery workload-root renew`")
                });
            }
            Err(error) => return Err(error.into()),
        };
        svid::write(&self.directory, &certified)?;
        self.written = Some(Written {
            at: SystemClock::boot(),
            renew_after: certified.renew_after,
        });
        Ok(())
    }

    async fn request(&self, client: &Client) -> Result<CertifiedKey, Error> {
        if self.dns_names.is_empty() {
            let impatient = client.with_retry(RetryPolicy {
                deadline: ISSUING_CA_WAIT,
                ..RetryPolicy::default()
            });
            match svid::certify(&impatient, &[]).await {
                Err(error) if error.reason().is_none() && !lacks_issuing_ca(&error) => {}
                answer => return answer,
            }
        }
        svid::certify(client, &self.dns_names).await
    }
}

impl Written {
    fn is_fresh(&self) -> bool {
        let age = SystemClock::boot().since(self.at).unwrap_or_default();
        age < self.renew_after
    }
}

/// Whether the error means that the cluster issues no certificates: it has no workload root, or
/// the run acts for a person.
fn issues_no_certificates(error: &Error) -> bool {
    matches!(error, Error::Refused(it) if matches!(&*it.reason, reasons::NO_WORKLOAD_ROOT | reasons::CANNOT_NAME_PERSON))
}

fn lacks_issuing_ca(error: &Error) -> bool {
    matches!(error, Error::Unavailable { refusal: Some(refusal), .. } if refusal.reason == reasons::NO_ISSUING_CA)
}
