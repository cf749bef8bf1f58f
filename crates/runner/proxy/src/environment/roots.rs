//! The CA variables. Most replace a client's trust store, so each names a bundle with the roots that
//! the client would have had, followed by the run's CA.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use rustls_native_certs::{CertificateResult, load_certs_from_paths, load_native_certs};

use super::{Environment, Inputs, rc_files};
use crate::Error;

/// The variables that replace the trust store, each with the variable that its client reads next.
pub(super) const REPLACING: [(&str, Option<&str>); 10] = [
    ("SSL_CERT_FILE", None),
    ("CURL_CA_BUNDLE", None),
    ("REQUESTS_CA_BUNDLE", Some("CURL_CA_BUNDLE")),
    ("AWS_CA_BUNDLE", Some("REQUESTS_CA_BUNDLE")),
    ("PIP_CERT", Some("REQUESTS_CA_BUNDLE")),
    ("GIT_SSL_CAINFO", None),
    ("CARGO_HTTP_CAINFO", None),
    ("HTTPLIB2_CA_CERTS", None),
    ("NIX_SSL_CERT_FILE", None),
    ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", None),
];
/// The variables that add to the trust store.
pub(super) const ADDING: [&str; 2] = ["NODE_EXTRA_CA_CERTS", "DENO_CERT"];
/// With a `cafile`, npm ignores `NODE_EXTRA_CA_CERTS`. It reads its variables in either case.
pub(super) const NPM: [&str; 2] = ["NPM_CONFIG_CAFILE", "npm_config_cafile"];
/// wget with GnuTLS reads no CA variable, so it gets a configuration file that names the bundle.
const WGETRC: &str = "WGETRC";

/// The root certificates that precede the run's CA in a bundle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Roots<'a> {
    Nothing,
    System,
    At(&'a Path),
}

pub(super) fn set(environment: &mut Environment, inputs: &Inputs<'_>) -> Result<(), Error> {
    let given = |name: &str| Some(Roots::At(Path::new(inputs.inherited.get(name)?)));
    let default = given("SSL_CERT_FILE").unwrap_or(Roots::System);
    let replacing = REPLACING.map(|(name, next)| (name, next.and_then(given).unwrap_or(default)));
    let adding = ADDING.map(|name| (name, Roots::Nothing));
    let wget = rc_files::wget_ca_file(inputs.inherited);
    let npm = rc_files::npm_ca_file(inputs.inherited);
    let mut bundles = BTreeMap::<_, Vec<_>>::new();
    for (name, fallback) in replacing.into_iter().chain(adding) {
        let roots = given(name).unwrap_or(fallback);
        bundles.entry(roots).or_default().push(name);
    }
    let wget = wget.as_deref().map_or(default, Roots::At);
    bundles.entry(wget).or_default().push(WGETRC);
    if let Some(npm) = &npm {
        bundles.entry(Roots::At(npm)).or_default().extend(NPM);
    }
    for (number, (roots, names)) in bundles.into_iter().enumerate() {
        let previous = read(roots).unwrap_or_else(|error| {
            environment.notes.push(format!(
                "warning: cannot read the root certificates for {}: {error}. The program may trust \
                 only the hosts of its connections",
                names.join(", ")
            ));
            Vec::new()
        });
        let bundle = write(
            inputs,
            &format!("ca-{number}.pem"),
            &[&previous, inputs.ca.as_bytes()],
        )?;
        for name in names {
            if name == WGETRC {
                let own = rc_files::wgetrc(inputs.inherited);
                let parts: [&[u8]; 4] = [
                    &own,
                    b"\nca_certificate = ",
                    bundle.as_os_str().as_bytes(),
                    b"\n",
                ];
                environment.set(name, write(inputs, "wgetrc", &parts)?);
            } else {
                environment.set(name, &bundle);
            }
        }
    }
    Ok(())
}

pub(super) fn write(inputs: &Inputs<'_>, name: &str, parts: &[&[u8]]) -> Result<PathBuf, Error> {
    let path = inputs.directory.join(name);
    match fs::File::create_new(&path).and_then(|mut file| file.write_all(&parts.concat())) {
        Ok(()) => Ok(path),
        Err(error) => Err(Error::Write(path, error)),
    }
}

fn read(roots: Roots<'_>) -> io::Result<Vec<u8>> {
    match roots {
        Roots::Nothing => Ok(Vec::new()),
        Roots::System => encode(&load_native_certs()),
        Roots::At(path) if path.is_dir() => encode(&load_certs_from_paths(None, Some(path))),
        // The file may not end with a line break.
        Roots::At(path) => Ok([fs::read(path)?, vec![b'\n']].concat()),
    }
}

fn encode(loaded: &CertificateResult) -> io::Result<Vec<u8>> {
    if loaded.certs.is_empty() {
        return Err(io::Error::other(
            "none was found (install `ca-certificates`)",
        ));
    }
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    let blocks = (loaded.certs.iter()).map(|der| pem::Pem::new("CERTIFICATE", der.to_vec()));
    Ok(pem::encode_many_config(&blocks.collect::<Vec<_>>(), config).into_bytes())
}
