//! A minimal W3C WebDriver client for headless Chromium. The `fantoccini` crate includes
//! MPL-licensed code, which `deny.toml` does not allow.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use crate::http::send;

/// The Tab key (WebDriver §17.4.2).
pub const TAB: char = '\u{e004}';
/// The Enter key.
pub const ENTER: char = '\u{e007}';

/// A Chromium session and its driver process. Both are stopped on drop.
pub struct Browser {
    driver: Child,
    address: String,
    session: String,
}

impl Browser {
    /// Whether Chromium's driver is installed. If not, reports that the test is skipped.
    #[must_use]
    pub fn is_installed() -> bool {
        let found = Command::new("chromedriver")
            .arg("--version")
            .output()
            .is_ok();
        if !found {
            chancery_testing::skip(
                "chromedriver is not installed: `make suite NAME=console` installs it",
            );
        }
        found
    }

    /// Starts a browser that can resolve only loopback addresses.
    ///
    /// # Panics
    /// When Chromium or its driver is not installed.
    #[must_use]
    pub fn start() -> Self {
        let mut driver = Command::new("chromedriver")
            .arg("--port=0")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("`make suite NAME=console` installs Chromium and its driver");
        let lines = BufReader::new(driver.stdout.take().unwrap()).lines();
        let port = lines.map_while(Result::ok).find_map(|line| {
            let (_, port) = line.split_once("started successfully on port ")?;
            port.trim_end_matches('.').parse::<u16>().ok()
        });
        let mut browser = Self {
            driver,
            address: format!("127.0.0.1:{}", port.expect("the driver listens")),
            session: String::new(),
        };
        let capabilities = json!({
            "browserName": "chrome",
            "goog:loggingPrefs": { "performance": "ALL" },
            "goog:chromeOptions": { "args": [
                "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage",
                "--disable-background-networking", "--disable-component-update", "--no-first-run",
                "--window-size=1100,900", "--hide-scrollbars",
                "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
            ] },
        });
        let begun = browser.ask(
            "POST /session",
            &json!({ "capabilities": { "alwaysMatch": capabilities } }),
        );
        browser.session = begun["sessionId"].as_str().unwrap().to_owned();
        browser
    }

    fn ask(&self, request: &str, body: &Value) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (status, answer) = send(&self.address, request, &body).expect("the driver answers");
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!(status, 200, "{request}: {}", answer["value"]["message"]);
        answer["value"].clone()
    }

    fn command(&self, name: &str, body: &Value) -> Value {
        self.ask(&format!("POST /session/{}/{name}", self.session), body)
    }

    /// Opens a page, and waits until it is loaded.
    pub fn open(&self, address: &str) {
        self.command("url", &json!({ "url": address }));
    }

    /// Evaluates a JavaScript expression in the page.
    #[must_use]
    pub fn value(&self, expression: &str) -> Value {
        let script = format!("return {expression}");
        self.command("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Types `text` into the focused element.
    pub fn types(&self, text: &str) {
        let press = |key: char| {
            [
                json!({ "type": "keyDown", "value": key }),
                json!({ "type": "keyUp", "value": key }),
            ]
        };
        let keys: Vec<_> = text.chars().flat_map(press).collect();
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": keys });
        self.command("actions", &json!({ "actions": [keyboard] }));
    }

    /// Takes a PNG screenshot.
    ///
    /// # Panics
    /// When the driver sends none.
    #[must_use]
    pub fn screenshot(&self) -> Vec<u8> {
        let path = format!("GET /session/{}/screenshot", self.session);
        let text = self.ask(&path, &Value::Null);
        BASE64_STANDARD.decode(text.as_str().unwrap()).unwrap()
    }

    /// Sets `prefers-color-scheme` to `dark` or `light`.
    pub fn prefers(&self, scheme: &str) {
        let feature = json!({ "name": "prefers-color-scheme", "value": scheme });
        let parameters = json!({ "features": [feature] });
        let body = json!({ "cmd": "Emulation.setEmulatedMedia", "params": parameters });
        self.command("goog/cdp/execute", &body);
    }

    /// The URLs that pages have requested since the last call.
    ///
    /// # Panics
    /// When the browser keeps no log.
    #[must_use]
    pub fn requested(&self) -> Vec<String> {
        let entries = self.command("se/log", &json!({ "type": "performance" }));
        let entries = entries.as_array().unwrap().iter();
        let sent = entries.filter_map(|entry| {
            let event: Value = serde_json::from_str(entry["message"].as_str()?).ok()?;
            let event = &event["message"];
            let url = event["params"]["request"]["url"].as_str()?;
            (event["method"] == "Network.requestWillBeSent").then(|| url.to_owned())
        });
        sent.collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Close the session first, because killing the driver would leave Chromium running.
        let _ = send(
            &self.address,
            &format!("DELETE /session/{}", self.session),
            "",
        );
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
