//! Starts `chancery console`, and navigates its pages in a browser.

use std::{
    io::{BufRead as _, BufReader, Lines},
    path::Path,
    process::{ChildStdout, Command, Stdio},
};

use chancery_testing::Process;
use chancery_tests::{
    browser::{Browser, ENTER, TAB},
    chancery::{binary, succeed},
    cluster::Cluster,
    until::until,
};

/// The limit on Tab presses when looking for a link; no page has this many links.
const MOST_TABS: usize = 120;

/// A `chancery console` process, which is killed when dropped.
pub struct Console {
    _process: Process,
    /// Keeps stdout open, because the console exits when the pipe closes.
    _prints: Lines<BufReader<ChildStdout>>,
    /// The single-use sign-in URL.
    pub link: String,
}

impl Console {
    /// Starts `chancery console` with `profile`, and reads its sign-in link.
    pub fn start(home: &Path, profile: &str) -> Self {
        let mut process = Command::new(binary())
            .args(["console", "--output", "json", "--profile", profile])
            .current_dir(home)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map(Process)
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let link = lines.by_ref().map_while(Result::ok).find_map(|line| {
            let (_, link) = line.split_once("\"link\": \"")?;
            Some(link.trim_end_matches('"').to_owned())
        });
        Self {
            _process: process,
            _prints: lines,
            link: link.expect("it prints a link"),
        }
    }

    /// The address of a page.
    pub fn page(&self, path: &str) -> String {
        let (origin, _) = self.link.split_once("/open").unwrap();
        format!("{origin}{path}")
    }
}

/// The text of the page, as it is shown.
pub fn text(browser: &Browser) -> String {
    let text = browser.value("document.body.innerText");
    text.as_str().unwrap_or_default().to_owned()
}

/// The text of the first `columns` cells in each row of the page's first table.
pub fn rows(browser: &Browser, columns: usize) -> Vec<String> {
    let rows = browser.value(&format!(
        "[...document.querySelector('tbody')?.rows ?? []].map((row) => [...row.cells]\
         .slice(0, {columns}).map((cell) => cell.innerText).join(' ').replace(/\\s+/g, ' '))"
    ));
    serde_json::from_value(rows).unwrap()
}

/// Runs a command that must succeed, as the operator with this profile.
pub fn cli(cluster: &Cluster, profile: &str, command: &[&str]) {
    succeed(
        &cluster.path(),
        &[command, &["--profile", profile]].concat(),
    );
}

/// Waits until the page contains `expected`, without reloading it, and returns its text.
pub async fn sees(browser: &Browser, expected: &str) -> String {
    until(&format!("the page said `{expected}`"), || async {
        let page = text(browser);
        page.contains(expected).then_some(page)
    })
    .await
}

/// Tabs to the named link or button, and presses Enter.
pub fn press(browser: &Browser, name: &str) {
    let focused = "document.activeElement.textContent.replace(/\\s+/g, ' ').trim()";
    let mut passed = Vec::new();
    for _ in 0..MOST_TABS {
        browser.types(&TAB.to_string());
        let focused = browser.value(focused);
        if focused == name {
            browser.types(&ENTER.to_string());
            return;
        }
        passed.push(focused);
    }
    panic!("the keyboard does not reach `{name}`, but {passed:?}");
}
