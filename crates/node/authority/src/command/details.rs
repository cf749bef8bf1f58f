//! Formats the parameters of a command as one line, so that user input cannot be mistaken for a
//! separator.

use std::fmt::{self, Write as _};

use chancery_credential::{
    Alternatives, ArgumentValues, Audience, Conditions, Grant, KeyThumbprint, ToolCalls,
};

use crate::agent::AgentSpec;
use crate::settings::SettingsChange;

/// The parameters of a command as words, with spaces between them.
#[derive(Default)]
pub(crate) struct Details {
    pub(crate) text: String,
    /// How many bytes of `text` are quotes and escapes added by [`word`](Self::word).
    pub(crate) quoting: usize,
}

/// A hash to display in place of a long text.
pub(crate) fn hash_of(text: &str) -> impl fmt::Display {
    KeyThumbprint::of_spki(text.as_bytes())
}

impl Details {
    pub(crate) fn field(&mut self, name: &str, value: impl fmt::Display) {
        let space = if self.text.is_empty() { "" } else { " " };
        // Writing to a string does not fail.
        let _ = write!(self.text, "{space}{name}={value}");
    }

    /// Returns user text, quoted and escaped if it could be mistaken for a separator. The added
    /// bytes are counted in `quoting`, so the caller must write the result into a field.
    pub(crate) fn word(&mut self, text: impl fmt::Display) -> String {
        let text = text.to_string();
        if text
            .chars()
            .all(|it| it.is_ascii_graphic() && !"[]+=,\">".contains(it))
        {
            return text;
        }
        let quoted = format!("{text:?}");
        self.quoting += quoted.len().saturating_sub(text.len());
        quoted
    }

    pub(crate) fn words(&mut self, texts: &[impl fmt::Display]) -> String {
        let words: Vec<_> = texts.iter().map(|text| self.word(text)).collect();
        words.join(",")
    }

    pub(crate) fn flag(&mut self, name: &str, set: bool) {
        if set {
            let space = if self.text.is_empty() { "" } else { " " };
            self.text.push_str(space);
            self.text.push_str(name);
        }
    }

    pub(crate) fn owners_and_sets(&mut self, spec: &AgentSpec) {
        for owner in &spec.terms.owners {
            self.field("owner", owner);
        }
        for set in &spec.terms.grant_sets {
            self.field("grant-set", set);
        }
    }

    pub(crate) fn audiences(&mut self, audiences: &[Audience]) {
        for audience in audiences {
            self.field("audience", audience);
        }
    }

    pub(crate) fn keys(&mut self, keys: &[KeyThumbprint]) {
        for key in keys {
            self.field("key", key);
        }
    }

    pub(crate) fn expiry(&mut self, expires_at: u64) {
        if expires_at != 0 {
            self.field("expires-at", expires_at);
        }
    }

    pub(crate) fn grants(&mut self, grants: &[Grant]) {
        for grant in grants {
            let (audience, scopes) = (self.word(&grant.audience), self.words(&grant.scopes));
            let bearer = if grant.bearer { "+bearer" } else { "" };
            let lasts = match grant.max_ttl_seconds {
                0 => String::new(),
                seconds => format!("+{seconds}s"),
            };
            let conditions = self.conditions(grant.conditions());
            self.field(
                "grant",
                format_args!("{audience}[{scopes}]{lasts}{bearer}{conditions}"),
            );
        }
    }

    /// Formats as `+until=1798761600+depth=0+tool=payments.send`.
    fn conditions(&mut self, conditions: &Conditions) -> String {
        let Conditions {
            from,
            until,
            depth,
            tool_calls,
        } = conditions;
        let times = [("from", from), ("until", until)].into_iter();
        let mut texts: Vec<String> = times
            .filter(|(_, at)| **at != 0)
            .map(|(name, at)| format!("+{name}={at}"))
            .collect();
        texts.extend(depth.map(|depth| format!("+depth={depth}")));
        for ToolCalls {
            tool,
            actions,
            locations,
            arguments,
        } in tool_calls
        {
            texts.push(format!("+tool={}", self.word(tool)));
            texts.extend(
                actions
                    .iter()
                    .map(|it| format!("+action={}", self.word(it))),
            );
            texts.extend((locations.iter()).map(|it| format!("+location={}", self.word(it))));
            texts.extend(arguments.iter().map(|it| match &it.values {
                _ if it.is_approval() => "+approval=required".to_owned(),
                ArgumentValues::OneOf(texts) => {
                    let all = Alternatives::decode(texts);
                    let optional = if all.absent { "?" } else { "" };
                    let literals = format!("+{}{optional}={:?}", self.word(&it.name), all.one_of);
                    match all.patterns.is_empty() {
                        true => literals,
                        false => format!("{literals}~{:?}", all.patterns),
                    }
                }
                other => format!("+{}={other:?}", self.word(&it.name)),
            }));
        }
        texts.concat()
    }

    pub(crate) fn settings(&mut self, change: &SettingsChange) {
        for (name, values) in change.entries() {
            let values = self.words(&values);
            self.field(name, values);
        }
    }
}

impl SettingsChange {
    /// The settings that change, each with its value or its list of values.
    pub(crate) fn entries(&self) -> Vec<(&'static str, Vec<String>)> {
        fn one(value: Option<impl ToString>) -> Option<Vec<String>> {
            value.map(|value| vec![value.to_string()])
        }
        let sensitive = self.sensitive.as_ref();
        let sensitive = sensitive.map(|all| all.iter().map(ToString::to_string).collect());
        let named = [
            ("issuer_url", one(self.issuer_url.as_ref())),
            (
                "records_when_behind",
                one(self.records_when_behind.as_ref()),
            ),
            ("slow_on_alert", one(self.throttle_on_alert)),
            ("hold_idle_days", one(self.hold_idle_days)),
            ("person_grace_s", one(self.person_grace_s)),
            ("person_login_s", one(self.person_login_s)),
            (
                "unisolated_self_approval",
                one(self.unisolated_self_approval),
            ),
            ("second_person", one(self.two_person_approval)),
            ("sensitive", sensitive),
            ("server_names", self.server_names.clone()),
        ];
        let numbers = (self.numbers()).map(|(name, number)| (name, one(Some(number))));
        let all = named.into_iter().chain(numbers);
        all.filter_map(|(name, values)| Some((name, values?)))
            .collect()
    }
}
