//! Reads fields from JSON in one pass, skipping everything else.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::{Field, Found, Location, Step, is_similar};

pub(super) fn read(body: &[u8], fields: &[Field]) -> Result<Found, String> {
    let in_body = fields
        .iter()
        .enumerate()
        .filter(|it| it.1.location != Location::Header);
    let set = in_body.fold(0, |set, (index, _)| set | (1 << index));
    let (mut found, mut deserializer) = (Found::new(), serde_json::Deserializer::from_slice(body));
    let read = Select(
        Candidates {
            fields,
            set,
            depth: 0,
        },
        &mut found,
    )
    .deserialize(&mut deserializer);
    match read.and_then(|()| deserializer.end()) {
        Ok(()) => Ok(found),
        Err(why) if why.is_data() => Err(why.to_string()),
        Err(why) => Err(format!("the body is not valid JSON: {why}")),
    }
}

/// The fields whose first `depth` steps lead to the current value.
#[derive(Clone, Copy)]
struct Candidates<'a> {
    fields: &'a [Field],
    /// One bit for each field's index.
    set: u32,
    depth: usize,
}

impl<'a> Candidates<'a> {
    /// Each field, with its index and its remaining steps.
    fn each(self) -> impl Iterator<Item = (usize, &'a Field, &'a [Step])> {
        let fields = self
            .fields
            .iter()
            .enumerate()
            .filter(move |it| self.set & (1 << it.0) != 0);
        fields.map(move |(index, it)| (index, it, it.steps.get(self.depth..).unwrap_or_default()))
    }

    /// The fields that continue in a value of this type. If there are none, that is an error.
    fn expect_step<E: Error>(self, is_expected: fn(&Step) -> bool) -> Result<Self, E> {
        let fitting = self
            .each()
            .filter(|it| it.2.first().is_some_and(is_expected));
        let set = fitting.fold(0, |set, (index, ..)| set | (1 << index));
        // A field that ends here needs a value that can be compared.
        match self.each().find(|it| set == 0 || it.2.is_empty()) {
            Some((_, field, _)) => Err(wrong_type(field)),
            None => Ok(Self { set, ..self }),
        }
    }

    const fn below(self, set: u32) -> Self {
        Self {
            set,
            depth: self.depth + 1,
            ..self
        }
    }
}

fn wrong_type<E: Error>(field: &Field) -> E {
    E::custom(format_args!(
        "`{}`, or what contains it, has the wrong JSON type",
        field.name
    ))
}

struct Select<'a>(Candidates<'a>, &'a mut Found);

impl Select<'_> {
    fn scalar<E: Error>(self, value: impl Fn(&Field) -> Result<Value, String>) -> Result<(), E> {
        for (index, field, rest) in self.0.each() {
            match rest {
                // A string in place of a list, such as `"fallbacks": "default"`, may select values too.
                [] | [Step::EachElement] | [Step::EachElement, _] => {
                    let value = value(field).map_err(E::custom)?;
                    field.keep(index, value, self.1).map_err(E::custom)?;
                }
                // A prompt in place of a list of messages has no nested fields.
                [Step::EachElement, ..] => {}
                _ if field.is_list() && value(field) == Ok(Value::Null) => {}
                _ => return Err(wrong_type(field)),
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Select<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.0.set {
            0 => deserializer.deserialize_ignored_any(IgnoredAny).map(|_| ()),
            _ => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Select<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.scalar(|_| Ok(Value::Null))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.scalar(|_| Ok(value.into()))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.scalar(|_| Ok(value.into()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.scalar(|_| Ok(value.into()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.scalar(|_| Ok(value.into()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.scalar(|field| field.text(value.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let Self(wanted, found) = self;
        let wanted = wanted.expect_step::<A::Error>(|it| *it == Step::EachElement)?;
        while elements
            .next_element_seed(Select(wanted.below(wanted.set), found))?
            .is_some()
        {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let Self(wanted, found) = self;
        let wanted = wanted.expect_step::<A::Error>(|it| *it != Step::EachElement)?;
        let mut seen = 0;
        while let Some(set) = members.next_key_seed(Key { wanted, seen })? {
            seen |= set;
            members.next_value_seed(Select(wanted.below(set), found))?;
        }
        Ok(())
    }
}

/// Reads a member's key, and returns the set of fields that continue in its value.
struct Key<'a> {
    wanted: Candidates<'a>,
    seen: u32,
}

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = u32;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<u32, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = u32;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, sent: &str) -> Result<u32, E> {
        let mut set = 0;
        for (index, field, rest) in self.wanted.each() {
            if let [Step::Key(key), ..] = rest
                && is_similar(sent, key)
            {
                if sent != key || self.seen & (1 << index) != 0 {
                    return Err(E::custom(field.ambiguous()));
                }
                set |= 1 << index;
            }
        }
        Ok(set)
    }
}
