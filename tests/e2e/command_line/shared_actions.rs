//! The command line, the console and `apply` give the same results and warnings for the same edits.

use std::{fs, path::Path, process::Command};

use chancery_tests::{
    chancery::{json, run, succeed},
    cluster::Cluster,
    until::until,
};
use serde_json::Value;

use crate::console::served::Console;

/// Test cases: the agent's existing grant, the grant to add, and part of the expected warning
/// (empty if there is none). `BUDGETS` has the same layout, for raising a budget.
const GRANTS: [(&str, &str, &str); 11] = [
    ("mail send", "pay read", ""),
    ("mail send", "mail send", ""),
    ("mail send", "connection:code tool=@read(repo=acme/app)", ""),
    ("mail send", "pay read,write", "treated as one scope"),
    ("mail send", "pay.example/v1 read", "is not a URL"),
    (
        "mail send",
        "connection:typo GET /",
        "there is no connection",
    ),
    (
        "mail send",
        "connection:code tool=@read(repo=app)",
        "matches no repository",
    ),
    ("mail send", "connection:wiki read", "at least one rule"),
    (
        "connection:llm POST /",
        "connection:llm tool=generate(model=a)",
        "rules only add access",
    ),
    (
        "connection:wiki POST /a approval=required",
        "connection:wiki POST /",
        "without approval",
    ),
    ("pay send", INEFFECTIVE, "broader grant"),
];
const BUDGETS: [(&str, &str, &str); 3] = [
    (
        "wiki 5 calls/day",
        "wiki 9 calls/day",
        "no gateway is registered",
    ),
    (
        "wiki 5 tokens/day",
        "wiki 9 tokens/day",
        "not known as a model API",
    ),
    ("5 usd/day", "9 usd/day", "not covered"),
];
/// A grant that has no effect, because the agent has a broader one. `allow` and the console refuse
/// it. `apply` only warns, because files that earlier releases accepted must still apply.
const INEFFECTIVE: &str = "pay send depth=0";

fn chancery(home: &Path, words: &[&str]) -> String {
    let output = run(home, &[words, &["--profile", "profile"]].concat());
    String::from_utf8(output.stderr).unwrap()
}

fn apply(home: &Path, key: &str, values: &[&str]) -> String {
    let (mut grants, mut budgets) = (&["mail send"][..], &[][..]);
    *(if key == "grants" {
        &mut grants
    } else {
        &mut budgets
    }) = values;
    let file = format!(
        "[owner.team]\n[agent.a]\nowners = ['team']\ngrants = {grants:?}\nbudgets = {budgets:?}"
    );
    fs::write(home.join("a.toml"), file).unwrap();
    chancery(home, &["apply", "--file", "a.toml"])
}

fn curl(home: &Path, arguments: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args("--silent --noproxy * --cookie jar --cookie-jar jar".split(' '));
    String::from_utf8(
        curl.args(arguments)
            .current_dir(home)
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap()
}

/// Submits a form, and returns the part of the page that shows the outcome.
async fn submit(home: &Path, console: &Console, fields: [&str; 3]) -> String {
    let (origin, url) = (
        format!("origin: {}", console.page("")),
        console.page("/order"),
    );
    let mut arguments = vec![
        &url,
        "-H",
        &origin,
        "-w",
        "%{redirect_url}",
        "-d",
        "reason=test",
    ];
    arguments.extend(fields.iter().flat_map(|it| ["--data-urlencode", it]));
    let outcome = curl(home, &arguments);
    let page = until("the console showed the outcome", async || {
        Some(curl(home, &[&outcome])).filter(|it| !it.contains("is in progress"))
    });
    let page = page.await;
    page.split_once("id=\"ordered\"")
        .expect(&outcome)
        .1
        .to_owned()
}

/// The agent's grants and the limits of its budgets.
fn state(home: &Path) -> Vec<String> {
    let agent = json(home, &["agent", "get", "a", "--profile", "profile"]);
    let budgets = json(home, &["budget", "list", "--profile", "profile"]);
    let limits = budgets.as_array().unwrap().iter().map(|it| &it["limit"]);
    let mut all = Vec::from_iter(
        agent["grants"]
            .as_array()
            .unwrap()
            .iter()
            .chain(limits)
            .map(Value::to_string),
    );
    all.sort();
    all.dedup();
    all
}

/// Returns only the ASCII letters of `text`, in lower case, so that comparisons ignore case,
/// parentheses and HTML's numeric escapes.
fn letters(text: &str) -> String {
    text.to_lowercase()
        .replace(|it: char| !it.is_ascii_alphabetic(), "")
}

fn warnings(errors: &str) -> Vec<&str> {
    let is_progress = |it: &str| it.ends_with(" applied") || it.starts_with("no changes");
    let lines = errors.lines().filter(|it| !is_progress(it));
    lines
        .map(|it| {
            it.trim_start_matches("chancery: usage:")
                .trim_start_matches("  next:")
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cli_the_console_and_apply_give_the_same_results_and_warnings_for_each_edit() {
    let cluster = Cluster::of(1).await;
    let home = &cluster.path();
    for options in [
        "wiki --host wiki.test",
        "code --preset github",
        "llm --preset openai",
    ] {
        let line = format!("connection add {options} --no-secret --profile profile");
        succeed(home, &Vec::from_iter(line.split(' ')));
    }
    let (console, id) = (Console::start(home, "profile"), "spiffe://test.example/a");
    curl(home, &[&console.link]);
    let edits = GRANTS
        .map(|it| ("grants", it))
        .into_iter()
        .chain(BUDGETS.map(|it| ("budgets", it)));
    for (key, (held, new, expected)) in edits {
        let words = Vec::from_iter(new.split(' '));
        let mut outcomes = Vec::new();
        apply(home, key, &[held]);
        let before = state(home);
        for way in ["command", "console", "apply"] {
            apply(home, key, &[held]);
            assert_eq!(state(home), before);
            let said = match (way, key) {
                ("command", "grants") => chancery(home, &["allow", id, new]),
                ("command", _) => chancery(home, &[&["budget", "set", id], &words[..]].concat()),
                ("console", "grants") => {
                    let (agent, grant) = (format!("agent={id}"), format!("grant={new}"));
                    submit(home, &console, ["action=allow", &agent, &grant]).await
                }
                ("console", _) => {
                    let connection = if words.len() == 3 { words[0] } else { "*" };
                    let budget =
                        format!("budget=agent:{id} {connection} {}", words.last().unwrap());
                    submit(home, &console, ["action=raise", &budget, "limit=9"]).await
                }
                (_, "grants") => apply(home, key, &[held, new]),
                _ => apply(home, key, &[new]),
            };
            assert!(
                letters(&said).contains(&letters(expected)),
                "{way}, {new}: {said}"
            );
            outcomes.push((said, state(home)));
        }
        let [command, page, file] = &outcomes.try_into().unwrap();
        let is_refused = command.0.contains("usage:");
        assert_eq!(command.1 == before, is_refused || held == new, "{new}");
        assert_eq!(page.1, command.1, "{new}");
        assert_eq!(command.0.is_empty(), expected.is_empty(), "{command:?}");
        assert_eq!(
            page.0.contains("notice well"),
            expected.is_empty(),
            "{page:?}"
        );
        for line in warnings(&command.0) {
            assert!(
                letters(&page.0).contains(&letters(line)),
                "{line}: {page:?}"
            );
        }
        if new != INEFFECTIVE {
            assert_eq!(file.1, command.1, "{new}");
            let (applied, typed) = (warnings(&file.0), warnings(&command.0));
            // Compare only the end of each warning, because `apply` may prefix it with the budget's
            // name.
            let is_same = |(a, b): (&&str, &&str)| letters(a).ends_with(&letters(b));
            assert!(
                applied.len() == typed.len() && applied.iter().zip(&typed).all(is_same),
                "{applied:?} {typed:?}"
            );
        }
    }
}
