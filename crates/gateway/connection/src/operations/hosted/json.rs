//! Finds the provider's actions in a JSON request, in one pass and without building its tree.
//!
//! A repeated key adds the actions of both values. A key that narrows an action, such as `type` or
//! `allowed_domains`, counts only if it has its usual spelling and appears once.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::{
    action::{Action, Actions, plain_authority},
    forms::{Forms, Tool, fold, fold_key},
};
use crate::operations::outline::{MAX_KEPT_BYTES, OMITTED};

/// Longer texts are neither types nor IDs.
const MAX_WORD_BYTES: usize = 256;
// An omitted text is never a word.
const _: () = assert!(MAX_WORD_BYTES <= MAX_KEPT_BYTES);

/// `is_search` says that the endpoint searches, whatever the body has.
pub(super) fn read(
    forms: &Forms,
    own_host: &str,
    is_search: bool,
    body: &[u8],
    is_outline: bool,
) -> Result<Actions, String> {
    let (mut actions, mut json) = (
        Actions::default(),
        serde_json::Deserializer::from_slice(body),
    );
    let position = Position {
        forms,
        own_host,
        is_search,
        is_outline,
        parent: "",
        key: "",
    };
    let read = Scan(position, &mut actions).deserialize(&mut json);
    match read.and_then(|_| json.end()) {
        Ok(()) => Ok(actions),
        Err(why) => Err(format!("the body is not plain JSON: {why}")),
    }
}

/// Where a value is. The elements of a list have the list's position.
#[derive(Clone, Copy)]
struct Position<'a> {
    forms: &'a Forms,
    own_host: &'a str,
    is_search: bool,
    is_outline: bool,
    /// The folded keys of the object that has the value, and of the value.
    parent: &'a str,
    key: &'a str,
}

impl Position<'_> {
    /// Whether a text at this place can ask for an action.
    fn has_meaningful_text(self) -> bool {
        let Self {
            forms, parent, key, ..
        } = self;
        matches!(
            key,
            "alloweddomains" | "model" | "models" | "tools" | "mcpservers"
        ) || forms.pages.contains_in(parent, key)
            || forms.is_url_key(key)
            || forms.url_or_data.contains_in(parent, key)
    }
}

/// What an object needs to know about a member's value.
#[derive(Clone, PartialEq)]
enum Shape {
    Null,
    False,
    Word(String),
    /// An object, with its type if it has one.
    Object(Option<String>),
    /// A list that has only strings, and at least one.
    Texts,
    /// The `settings` of a search request that uses only the provider's cache.
    Cached,
    Other,
}

/// A JSON object's key. It borrows from the input unless it contains an escape sequence.
#[derive(Deserialize)]
#[serde(transparent)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

struct Scan<'a>(Position<'a>, &'a mut Actions);

impl<'de> DeserializeSeed<'de> for Scan<'_> {
    type Value = Shape;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Shape, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Scan<'_> {
    type Value = Shape;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Shape, E> {
        Ok(Shape::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Shape, E> {
        Ok(if value { Shape::Other } else { Shape::False })
    }

    fn visit_i64<E>(self, _: i64) -> Result<Shape, E> {
        Ok(Shape::Other)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Shape, E> {
        Ok(Shape::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Shape, E> {
        Ok(Shape::Other)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Shape, E> {
        let Self(position, actions) = self;
        let Position { forms, key, .. } = position;
        let is_omitted = position.is_outline && text == OMITTED;
        let shape = match !is_omitted && text.len() <= MAX_WORD_BYTES {
            true => Shape::Word(text.to_owned()),
            false => Shape::Other,
        };
        if !position.has_meaningful_text() {
            return Ok(shape);
        }
        if is_omitted {
            return Err(E::custom("the outline lacks this text"));
        }
        if key == "alloweddomains" {
            actions.add(Action::Fetch(plain_authority(text)));
        } else if matches!(key, "model" | "models") {
            // OpenRouter's variants.
            if text
                .split(':')
                .skip(1)
                .any(|it| it.eq_ignore_ascii_case("online"))
            {
                actions.add(Action::Search);
            }
            if text.contains("@preset/") {
                actions.add(Action::other("preset"));
            }
        } else if matches!(key, "tools" | "mcpservers") {
            let tool = Object::default();
            match key {
                "tools" => tool.add_tool(forms.tool(&fold(text)), text, actions),
                _ => tool.add_tool(Some(Tool::Mcp), text, actions),
            }
        } else if forms.pages.contains_in(position.parent, key) {
            Action::of_url(text, "")
                .into_iter()
                .for_each(|it| actions.add(it));
        } else if let Some(action) =
            super::action_of_field(forms, position.parent, key, text, position.own_host)
        {
            actions.add(action);
        }
        Ok(shape)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Shape, A::Error> {
        let (Self(position, actions), mut has_only_texts) = (self, None);
        while let Some(shape) = elements.next_element_seed(Scan(position, actions))? {
            *has_only_texts.get_or_insert(true) &= matches!(shape, Shape::Word(_));
        }
        Ok(match has_only_texts {
            Some(true) => Shape::Texts,
            _ => Shape::Other,
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Shape, A::Error> {
        let (Self(position, actions), mut object) = (self, Object::default());
        let Position {
            forms, key: parent, ..
        } = position;
        let type_key = forms.tool_lists.get(parent).map(String::as_str);
        while let Some(Key(written)) = members.next_key()? {
            if written.contains('\0') {
                return Err(A::Error::custom("a key has a null character"));
            }
            let key = &*fold_key(&written);
            if forms.opaque.contains_in(parent, key) {
                members.next_value::<IgnoredAny>()?;
                continue;
            }
            let found = match key {
                "alloweddomains" => &mut object.domains,
                "url" => &mut object.url,
                "commands" if parent.is_empty() => object.commands.get_or_insert_default(),
                _ => &mut object.inner,
            };
            let shape = members.next_value_seed(Scan(
                Position {
                    parent,
                    key,
                    ..position
                },
                found,
            ))?;
            let type_name = type_key.unwrap_or("type");
            for (name, setting) in [
                (type_name, &mut object.kind),
                ("allowed_domains", &mut object.allowed_domains),
                ("external_web_access", &mut object.web_access),
                ("environment", &mut object.environment),
                ("model", &mut object.model),
                ("settings", &mut object.settings),
            ] {
                if name.bytes().filter(|it| *it != b'_').eq(key.bytes()) {
                    let is_certain = setting.is_none() && written == name;
                    *setting = Some(if is_certain {
                        shape.clone()
                    } else {
                        Shape::Other
                    });
                }
            }
            if shape != Shape::Null {
                object.note(position, type_key.is_some(), &written, key, &shape);
            }
        }
        Ok(object.finish(position, type_key.is_some(), actions))
    }
}

/// What has been read of an object.
#[derive(Default)]
struct Object {
    kind: Option<Shape>,
    allowed_domains: Option<Shape>,
    web_access: Option<Shape>,
    environment: Option<Shape>,
    model: Option<Shape>,
    settings: Option<Shape>,
    /// The actions in the `commands` of a search request.
    commands: Option<Actions>,
    /// The actions in `allowed_domains`, in `url`, and in all other members.
    domains: Actions,
    url: Actions,
    inner: Actions,
    /// For a tool without a type: whether it has a name, as functions do, and its first unknown key.
    has_name: bool,
    unknown_key: Option<String>,
}

impl Object {
    /// Notes a member that asks for something by its presence.
    fn note(
        &mut self,
        position: Position<'_>,
        is_tool: bool,
        written: &str,
        key: &str,
        shape: &Shape,
    ) {
        let fields = &position.forms.fields;
        if position.key.is_empty() || fields.within.contains(position.key) {
            if fields.search.contains(key) && *shape != Shape::False {
                self.inner.add(Action::Search);
            }
            if fields.other.contains(key) || key == "prompt" && matches!(shape, Shape::Object(_)) {
                self.inner.add(Action::other(written));
            }
        }
        match (key, shape) {
            ("connectorid" | "tunnelid", Shape::Word(id)) if is_tool => {
                let name = key.trim_end_matches("id");
                let host = plain_authority(id).filter(|it| it.len() == id.len());
                self.inner
                    .add(Action::Mcp(host.map(|id| format!("{name}:{id}"))));
            }
            // An existing container may have any network policy.
            ("container", Shape::Word(_)) if is_tool => self.inner.add(Action::other("container")),
            ("containerid", _) if position.key == "environment" => {
                self.inner.add(Action::other("container"))
            }
            ("name", _) => self.has_name = true,
            _ if is_tool => match position.forms.tool(key) {
                Some(tool) => Self::default().add_tool(Some(tool), written, &mut self.inner),
                None => drop(self.unknown_key.get_or_insert_with(|| written.to_owned())),
            },
            _ => {}
        }
    }

    fn finish(mut self, position: Position<'_>, is_tool: bool, actions: &mut Actions) -> Shape {
        let forms = position.forms;
        let written = self.kind.take().filter(|it| *it != Shape::Null);
        let kind = match &written {
            Some(Shape::Word(kind)) => Some(fold(kind)),
            _ => None,
        };
        let is = |names: &super::forms::Names| kind.as_ref().is_some_and(|it| names.contains(it));
        if position.key == "result" && written != Some(Shape::Other) && !is(&forms.result_types) {
            return Shape::Object(kind);
        }
        if is_tool || !is(&forms.output_types) {
            self.inner.append(std::mem::take(&mut self.url));
        }
        if position.key == "networkpolicy" {
            self.inner.append(std::mem::take(&mut self.domains));
        }
        // The commands count too, because a server may accept other spellings of the path.
        let is_search = position.is_search && position.key.is_empty() || self.commands.is_some();
        if is_search && self.settings != Some(Shape::Cached) {
            self.inner.add(Action::Search);
            self.inner.append(self.commands.take().unwrap_or_default());
        }
        let is_cached = position.key == "settings" && self.web_access == Some(Shape::False);
        match (&written, self.unknown_key.take()) {
            _ if position.key == "mcpservers" => self.add_tool(Some(Tool::Mcp), "", actions),
            _ if !is_tool => actions.append(self.inner),
            (Some(Shape::Word(name)), _) => self.add_tool(forms.tool(&fold(name)), name, actions),
            (Some(_), _) => self.add_tool(None, "ambiguous_type", actions),
            (None, Some(key)) if !self.has_name => self.add_tool(None, &key, actions),
            (None, _) => actions.append(self.inner),
        }
        match is_cached {
            true => Shape::Cached,
            false => Shape::Object(kind),
        }
    }

    fn add_tool(mut self, tool: Option<Tool>, name: &str, actions: &mut Actions) {
        let is_local =
            name == "shell" && self.environment == Some(Shape::Object(Some("local".to_owned())));
        let is_cached = matches!(name, "web_search" | "web_search_2025_08_26")
            && self.web_access == Some(Shape::False);
        match tool {
            Some(Tool::Harmless) => {}
            Some(Tool::Search) if is_cached => {}
            Some(Tool::Search) => actions.add(Action::Search),
            Some(Tool::Code) if is_local => {}
            Some(Tool::Code) => actions.add(Action::Code),
            Some(Tool::Fetch)
                if name.starts_with("web_fetch") && self.allowed_domains == Some(Shape::Texts) =>
            {
                actions.append(self.domains)
            }
            Some(Tool::Fetch) => actions.add(Action::Fetch(None)),
            Some(Tool::Mcp) => {
                let servers = std::mem::take(&mut self.inner)
                    .0
                    .into_iter()
                    .map(|it| match it {
                        Action::Fetch(host) => Action::Mcp(host),
                        other => other,
                    });
                self.inner.0 = servers.collect();
                if !self.inner.0.iter().any(|it| matches!(it, Action::Mcp(_))) {
                    actions.add(Action::Mcp(None));
                }
            }
            Some(Tool::Model) if matches!(self.model, Some(Shape::Word(_))) => {}
            Some(Tool::Model) | None => actions.add(Action::other(name)),
        }
        actions.append(self.inner);
    }
}
