//! Notifies the user of an alert while a full-screen program is running, without drawing over that
//! program's display.

use std::{
    env,
    io::{self, IsTerminal as _},
    mem, thread,
    time::Duration,
};

use chancery_admin::Notes;
use chancery_proxy::{Alert, SharedTraffic};
use chancery_sandbox::outside::Writable;
use tokio::time::{Instant, sleep};

use crate::{isolated_runs, terminal::is_raw};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between two notifications.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
const TITLE: &str = "Chancery";
const TMUX_MILLISECONDS: &str = "5000";
const MAX_HOST_CHARACTERS: usize = 60;

/// Announces the alerts of the run with the ID `run`. It never runs a notification program from
/// `writable`, the paths that agents can write to.
pub(super) async fn announce(
    traffic: SharedTraffic,
    run: String,
    writable: Writable,
    notes: Notes,
) {
    let mut quiet_until = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_full_screen = is_raw();
        if is_full_screen && Instant::now() < quiet_until {
            continue;
        }
        let alerts = mem::take(&mut traffic.lock().alerts);
        let Some(first) = alerts.first() else {
            continue;
        };
        let command = match isolated_runs().iter().any(|it| it.id != run) {
            true => format!("chancery refusals {run}"),
            false => "chancery refusals".to_owned(),
        };
        let what = describe(first);
        if is_full_screen {
            let more = if alerts.len() > 1 { ", and more" } else { "" };
            let (text, writable) = (format!("{what}{more}. Run: {command}"), writable.clone());
            // Notify on a separate thread, because a terminal or a notification service may block.
            let _ = thread::Builder::new().spawn(move || notify(&text, &writable));
            quiet_until = Instant::now() + QUIET_PERIOD;
        } else if *first == Alert::HeldCall && io::stderr().is_terminal() {
            // Print a note only for a held call. The other alerts already print their own notes.
            notes.note(&format!("({what}. Run `{command}` in another terminal)"));
        }
    }
}

/// Returns a short description of the alert. The host name is the only part that the agent
/// controls. It is shown only if none of its characters is special to a terminal, to tmux or in a
/// notification's markup.
fn describe(alert: &Alert) -> String {
    match alert {
        Alert::HeldCall => "a call is waiting for approval".to_owned(),
        Alert::Budget => "a budget is exhausted".to_owned(),
        Alert::RejectedKey => "an API has rejected its key".to_owned(),
        Alert::Sandbox(text) => (*text).to_owned(),
        Alert::Host(host) => {
            let is_plain = |it: char| it.is_ascii_alphanumeric() || "-.:".contains(it);
            match host.len() <= MAX_HOST_CHARACTERS && host.chars().all(is_plain) {
                true => format!("blocked {host}"),
                false => "blocked a host".to_owned(),
            }
        }
        Alert::Call => "a call was refused".to_owned(),
    }
}

/// Rings the bell, and shows the text wherever that is possible.
fn notify(text: &str, writable: &Writable) {
    let variable = |name| env::var(name).unwrap_or_default();
    let has = |name| !variable(name).is_empty();
    let terminal = ["TERM", "TERM_PROGRAM", "LC_TERMINAL"]
        .map(variable)
        .join(" ");
    let is = |names: &[&str]| names.iter().any(|it| terminal.contains(it));
    // Send no notification escape sequence to a multiplexer, which drops it, or to the Linux
    // console, which may print it.
    let takes_sequences = !has("TMUX") && !is(&["screen", "tmux", "linux", "dumb"]);
    let sequence = match takes_sequences {
        false => String::new(),
        true if is(&["kitty"]) => format!("\x1b]99;;{TITLE}: {text}\x1b\\"),
        true if is(&["iTerm"]) => format!("\x1b]9;{TITLE}: {text}\x1b\\"),
        true => format!("\x1b]777;notify;{TITLE};{text}\x1b\\"),
    };
    // Use a single write, which the kernel never interleaves with the program's output. It can
    // still land inside an escape sequence that the program splits across writes.
    let _ = rustix::io::write(io::stderr(), format!("{sequence}\x07").as_bytes());
    if has("TMUX") {
        let (pane, text) = (variable("TMUX_PANE"), format!("{TITLE}: {text}"));
        let arguments = [
            "display-message",
            "-d",
            TMUX_MILLISECONDS,
            "-t",
            &pane,
            &text,
        ];
        let _ = writable.first_line("tmux", &arguments);
    }
    let is_shown = takes_sequences && is(&["kitty", "foot", "ghostty", "WezTerm"]);
    if !is_shown && (has("DISPLAY") || has("WAYLAND_DISPLAY")) && !has("SSH_CONNECTION") {
        let _ = writable.first_line("notify-send", &[TITLE, text]);
    }
}
