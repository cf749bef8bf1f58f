//! An OpenID Connect issuer that we did not write, and people who sign in there in a browser.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::Value;

use crate::{cluster::ISSUER, interop::tool};

/// A real issuer, which ends with its standard input. Its certificate is `issuer.pem` in its home.
#[derive(Debug)]
pub struct Issuer {
    /// Its `iss`.
    pub url: String,
    /// An access token of the client `nightly`.
    pub token: String,
    home: PathBuf,
    process: Child,
}

impl Issuer {
    /// Starts `tests/interop/issuer.mjs`, with a certificate of its own in `home`.
    ///
    /// # Panics
    /// When it is not installed, or does not start.
    #[must_use]
    pub fn start(home: &Path) -> Self {
        let installed = tool("issuer");
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]);
        let certificate = certificate.unwrap().self_signed(&key).unwrap();
        fs::write(home.join("issuer.key"), key.serialize_pem()).unwrap();
        fs::write(home.join("issuer.pem"), certificate.pem()).unwrap();
        let mut process = Command::new("node")
            .arg(installed.join("issuer.mjs"))
            .args([home.join("issuer.pem"), home.join("issuer.key")])
            .arg(ISSUER)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // The library prints advice before.
        let lines = BufReader::new(process.stdout.as_mut().unwrap()).lines();
        let mut lines = lines.map(Result::unwrap);
        let line = lines.find(|line| line.starts_with('{')).unwrap();
        let said: Value = serde_json::from_str(&line).unwrap();
        let text = |name: &str| said[name].as_str().unwrap().to_owned();
        Self {
            url: text("issuer"),
            token: text("token"),
            home: home.to_owned(),
            process,
        }
    }
}

impl Issuer {
    /// Signs in as `login`, from a page on: fills in the issuer's forms until there is none. Returns the text of
    /// the last page. `code`: that of a device, if the issuer asks for one.
    ///
    /// # Panics
    /// When a form comes back again and again.
    #[must_use]
    pub fn sign_in(&self, page: &str, login: &str, code: &str) -> String {
        let cookies = tempfile::NamedTempFile::new().unwrap();
        let mut text = self.browse(cookies.path(), page, &[]);
        for _ in 0..8 {
            let Some(action) = attribute(&text, "action") else {
                return text;
            };
            let typed = |name| match name {
                "login" => login,
                "user_code" => code,
                _ => "x",
            };
            let inputs = text.split("<input").skip(1);
            let fields = inputs.filter_map(|input| {
                let name = attribute(input, "name")?;
                let value = attribute(input, "value").unwrap_or_else(|| typed(name));
                Some(format!("{name}={value}"))
            });
            let fields: Vec<String> = fields.collect();
            let action = match action.starts_with('/') {
                true => format!("{}{action}", self.url),
                false => action.to_owned(),
            };
            text = self.browse(cookies.path(), &action, &fields);
        }
        panic!("there is always another form: {text}")
    }

    /// Gets a page, or posts a form, and goes where the answer leads.
    fn browse(&self, cookies: &Path, url: &str, fields: &[String]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--location", "--cacert"]);
        curl.arg(self.home.join("issuer.pem"));
        curl.arg("--cookie")
            .arg(cookies)
            .arg("--cookie-jar")
            .arg(cookies);
        for field in fields {
            curl.args(["--data-urlencode", field]);
        }
        let output = curl.arg(url).output().unwrap();
        let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{url}: {complaint}");
        String::from_utf8(output.stdout).unwrap()
    }
}

/// The value of the first attribute of this name.
fn attribute<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let tag = text
        .split_once('>')
        .filter(|_| name != "action")
        .map_or(text, |(tag, _)| tag);
    let (_, rest) = tag.split_once(&format!("{name}=\""))?;
    rest.split_once('"').map(|(value, _)| value)
}

impl Drop for Issuer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
