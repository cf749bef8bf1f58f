//! Third-party OpenID Connect issuers (oidc-provider and Keycloak), and a browser that signs in there.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{cluster::ISSUER, interop::tool};

/// The secret of Keycloak's client `chancery`.
pub const KEYCLOAK_SECRET: &str = "known-to-the-test";

/// Whether a browser can reach the loopback listener of `chancery login`.
#[derive(Clone, Copy, PartialEq)]
enum Browser {
    Local,
    Remote,
}

/// A real issuer, which runs until it is dropped. Its certificate is `issuer.pem` in its home.
#[derive(Debug)]
pub struct Issuer {
    /// Its `iss`.
    pub url: String,
    /// An access token: of the client `nightly`, or in Keycloak of the user `sean`.
    pub token: String,
    home: PathBuf,
    process: Child,
}

impl Issuer {
    /// Starts `tests/clients/interop/issuer.mjs`, with a certificate of its own in `home`.
    ///
    /// # Panics
    /// When it is not installed, or does not start.
    #[must_use]
    pub fn start(home: &Path) -> Self {
        let installed = tool("issuer");
        write_certificate(home);
        let mut process = Command::new("node")
            .arg(installed.join("issuer.mjs"))
            .args([home.join("issuer.pem"), home.join("issuer.key")])
            .arg(ISSUER)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // Skip the warnings that oidc-provider prints first.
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

    /// Starts Keycloak with the realm `tests/clients/interop/keycloak-realm.json`, in memory.
    ///
    /// # Panics
    /// When it is not installed, or does not start.
    #[must_use]
    pub fn keycloak(home: &Path) -> Self {
        write_certificate(home);
        let process = Command::new(tool("keycloak").join("bin/kc.sh"))
            .args(["start", "--optimized", "--import-realm", "--cache=local"])
            .args([
                "--http-host=127.0.0.1",
                "--https-port=0",
                "--hostname-strict=false",
            ])
            .env("KC_HTTPS_CERTIFICATE_FILE", home.join("issuer.pem"))
            .env("KC_HTTPS_CERTIFICATE_KEY_FILE", home.join("issuer.key"))
            .env("JAVA_OPTS_APPEND", "-XX:TieredStopAtLevel=1")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut issuer = Self {
            url: String::new(),
            token: String::new(),
            home: home.to_owned(),
            process,
        };
        let lines = BufReader::new(issuer.process.stdout.as_mut().unwrap()).lines();
        let address = (lines
            .map(Result::unwrap)
            .inspect(|line| eprintln!("{line}")))
        .find_map(|line| Some(line.split_once("Listening on: ")?.1.trim().to_owned()));
        issuer.url = format!("{}/realms/acme", address.expect("Keycloak did not start"));
        let form = [
            "grant_type=password",
            "username=sean",
            "password=x",
            "client_id=chancery",
            &format!("client_secret={KEYCLOAK_SECRET}"),
        ];
        let endpoint = format!("{}/protocol/openid-connect/token", issuer.url);
        let answer = issuer.browse(
            &home.join("cookies"),
            &endpoint,
            &form.map(str::to_owned),
            Browser::Local,
        );
        let answer: Value = serde_json::from_str(&answer).unwrap();
        answer["access_token"]
            .as_str()
            .unwrap()
            .clone_into(&mut issuer.token);
        issuer
    }

    /// Signs in as `login` by submitting the issuer's forms, starting at `page`. `code` is the
    /// device code, if one is requested. Returns the text of the final page.
    ///
    /// # Panics
    /// When a form comes back again and again.
    #[must_use]
    pub fn sign_in(&self, page: &str, login: &str, code: &str) -> String {
        self.fill_in_forms(page, login, code, Browser::Local)
    }

    /// Simulates signing in with a browser on another machine. Returns the loopback redirect URL,
    /// which that browser cannot reach.
    #[must_use]
    pub fn sign_in_remotely(&self, page: &str, login: &str) -> String {
        self.fill_in_forms(page, login, "", Browser::Remote)
    }

    fn fill_in_forms(&self, page: &str, login: &str, code: &str, browser: Browser) -> String {
        let cookies = tempfile::NamedTempFile::new().unwrap();
        let mut text = self.browse(cookies.path(), page, &[], browser);
        for _ in 0..8 {
            let Some(action) = attribute(&text, "action") else {
                return text;
            };
            let typed = |name| match name {
                "login" | "username" => login,
                "user_code" => code,
                _ => "x",
            };
            let inputs = text.split("<input").skip(1);
            let fields = inputs.filter_map(|input| {
                let name = attribute(input, "name")?;
                let value = attribute(input, "value").filter(|value| !value.is_empty());
                let value = value.unwrap_or_else(|| typed(name));
                Some(format!("{name}={value}"))
            });
            let fields: Vec<String> = fields.collect();
            let action = match action.starts_with('/') {
                true => format!("{}{action}", self.url),
                false => action.replace("&amp;", "&"),
            };
            text = self.browse(cookies.path(), &action, &fields, browser);
        }
        panic!("there is always another form: {text}")
    }

    /// Gets a page or posts a form, and follows redirects.
    fn browse(&self, cookies: &Path, url: &str, fields: &[String], browser: Browser) -> String {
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
        if browser == Browser::Remote {
            curl.args([
                "--proto-redir",
                "=https",
                "--write-out",
                "%{onerror}%{url_effective}",
            ]);
        }
        let output = curl.arg(url).output().unwrap();
        let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
        let is_cut_off = browser == Browser::Remote && output.stdout.starts_with(b"http:");
        assert!(output.status.success() || is_cut_off, "{url}: {complaint}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn write_certificate(home: &Path) {
    let (certificate, key) = crate::tls::loopback_certificate();
    fs::write(home.join("issuer.key"), key.serialize_pem()).unwrap();
    fs::write(home.join("issuer.pem"), certificate.pem()).unwrap();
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
        // Keycloak's script passes this signal on to its JVM, which SIGKILL would leave running.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}
