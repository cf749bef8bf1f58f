//! Opens a link in the user's browser.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
    sync::OnceLock,
};

use chancery_admin::{Failure, Notes};
use chancery_files::managed::{create_private_directory, write_new_private};

/// Returns the command for a program's name, or `None` if it is not installed.
type Finder = fn(&str) -> Option<Command>;

static FINDER: OnceLock<Finder> = OnceLock::new();

/// Sets the function that finds `xdg-open`. A plain search of `PATH` is unsafe, because it could
/// find a file that an agent has written.
pub fn set_finder(finder: Finder) {
    FINDER.get_or_init(|| finder);
}

/// A temporary HTML file that redirects to a secret link. It keeps the link out of the
/// browser's arguments, which every local user can read.
pub struct OpeningPage(PathBuf);

impl OpeningPage {
    pub fn show(link: &str, notes: Notes) -> Result<Self, Failure> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(Failure::local)?;
        let name = format!("chancery-console-{}", hex::encode(random));
        let page = Self(std::env::temp_dir().join(name));
        create_private_directory(&page.0)?;
        let file = page.0.join("open.html");
        let text =
            format!("<!DOCTYPE html><meta http-equiv=\"refresh\" content=\"0; url={link}\">\n");
        write_new_private(&file, text.as_bytes())?;
        let browser = FINDER.get().and_then(|find| find("xdg-open"));
        let opened = async move {
            let mut browser = tokio::process::Command::from(browser?);
            browser.stdout(Stdio::null()).stderr(Stdio::null());
            browser.arg(file).status().await.ok()
        };
        tokio::spawn(async move {
            if !opened.await.is_some_and(|status| status.success()) {
                notes.note_always(
                    "could not start a browser with `xdg-open`; open the link yourself",
                );
            }
        });
        Ok(page)
    }
}

impl Drop for OpeningPage {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
