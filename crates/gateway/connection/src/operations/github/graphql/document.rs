//! Turns a GraphQL request into a tree of fields, with fragments expanded and variables replaced.
//! Aliases, operation names and directives are dropped, so a skipped field counts too.

use std::collections::HashMap;

use apollo_parser::{
    Parser,
    cst::{self, CstNode},
};
use serde_json::{Map, Value};

use crate::operations::{Unclassified, github::invalid};

const MAX_QUERY_BYTES: usize = 64 << 10;
const MAX_TOKENS: usize = 20_000;
/// Fragments count as levels, so this limit also ends a cycle.
const MAX_DEPTH: usize = 48;
/// The most selections and values after fragments have been expanded.
const MAX_NODES: usize = 10_000;
/// The most bytes that are copied for repeated uses of variables and fragments.
const MAX_REPEATED_BYTES: usize = 1 << 20;
/// Replaces a value that no rule reads, or that servers may read differently. It is neither a
/// string nor absent.
const OPAQUE: Value = Value::Bool(true);

pub(super) struct Document {
    pub(super) is_mutation: bool,
    pub(super) roots: Vec<Field>,
}

pub(super) struct Field {
    pub(super) name: String,
    /// Whether the innermost fragment around the field is `on PullRequest`.
    pub(super) is_on_pull_request: bool,
    /// Empty except in root fields and in `issue`.
    pub(super) arguments: Map<String, Value>,
    pub(super) children: Vec<Field>,
}

impl Document {
    /// Parses the JSON body of a request, which was `size` bytes long.
    pub(super) fn parse(body: Value, size: usize) -> Result<Self, Unclassified> {
        let (query, provided) = split_body(body)?;
        let mut expander = Expander {
            fragments: HashMap::new(),
            variables: HashMap::new(),
            nodes_left: MAX_NODES,
            bytes_left: size + MAX_REPEATED_BYTES,
        };
        let mut operation = None;
        for definition in syntax_tree(&query)?.definitions() {
            let is_new = match definition {
                cst::Definition::OperationDefinition(it) => operation.replace(it).is_none(),
                cst::Definition::FragmentDefinition(it) => {
                    let name = token(it.fragment_name().and_then(|it| it.name()))?;
                    expander.fragments.insert(name, it).is_none()
                }
                _ => false,
            };
            if !is_new {
                return Err(invalid(
                    "a GraphQL request must have one operation, and fragments with distinct names",
                ));
            }
        }
        let operation = operation.ok_or_else(malformed)?;
        let kind = operation.operation_type();
        if kind
            .as_ref()
            .is_some_and(|it| it.subscription_token().is_some())
        {
            return Err(invalid("a GraphQL subscription cannot be checked"));
        }
        expander.define_variables(&operation, provided)?;
        Ok(Self {
            is_mutation: kind.is_some_and(|it| it.mutation_token().is_some()),
            roots: expander.fields(operation.selection_set(), 0, true, false)?,
        })
    }
}

fn split_body(body: Value) -> Result<(String, Map<String, Value>), Unclassified> {
    if let Value::Object(mut body) = body {
        body.remove("operationName");
        match (body.remove("query"), body.remove("variables"), body.len()) {
            (Some(Value::String(query)), Some(Value::Object(variables)), 0) => {
                return Ok((query, variables));
            }
            (Some(Value::String(query)), None | Some(Value::Null), 0) => {
                return Ok((query, Map::new()));
            }
            _ => {}
        }
    }
    Err(invalid(
        "a GraphQL request must be one object with `query`, and optionally `operationName` and a \
         `variables` object: batches and persisted queries cannot be checked",
    ))
}

fn syntax_tree(query: &str) -> Result<cst::Document, Unclassified> {
    if query.len() > MAX_QUERY_BYTES {
        return Err(too_large());
    }
    // Lexers disagree about what ends a comment or a block string.
    let is_unusual =
        |it: char| it.is_control() && it != '\t' || matches!(it, '\u{2028}' | '\u{2029}');
    if query.lines().any(|line| line.contains(is_unusual))
        || query.contains(r#"""""#) && (query.contains('\\') || query.contains(r#""""""#))
    {
        return Err(invalid(
            "the GraphQL query has a control character or an ambiguous block string: pass the text in a variable",
        ));
    }
    let tree = Parser::new(query)
        .recursion_limit(MAX_DEPTH)
        .token_limit(MAX_TOKENS)
        .parse();
    match tree.errors().next() {
        None => Ok(tree.document()),
        Some(error) if error.is_limit() => Err(too_large()),
        Some(error) => Err(invalid(format!(
            "the GraphQL query has a syntax error at byte {}",
            error.index()
        ))),
    }
}

struct Expander {
    fragments: HashMap<String, cst::FragmentDefinition>,
    variables: HashMap<String, Value>,
    nodes_left: usize,
    bytes_left: usize,
}

impl Expander {
    fn define_variables(
        &mut self,
        operation: &cst::OperationDefinition,
        mut provided: Map<String, Value>,
    ) -> Result<(), Unclassified> {
        let definitions = operation.variable_definitions();
        for definition in definitions.iter().flat_map(|it| it.variable_definitions()) {
            let name = token(definition.variable().and_then(|it| it.name()))?;
            let value = match (provided.remove(&name), definition.default_value()) {
                // Some servers replace an explicit `null` with the default.
                (Some(Value::Null), Some(_)) => OPAQUE,
                (Some(value), _) => value,
                (None, Some(default)) => self.value(default.value())?,
                (None, None) => Value::Null,
            };
            if self.variables.insert(name, value).is_some() {
                return Err(malformed());
            }
        }
        Ok(())
    }

    fn fields(
        &mut self,
        set: Option<cst::SelectionSet>,
        depth: usize,
        is_root: bool,
        is_on_pull_request: bool,
    ) -> Result<Vec<Field>, Unclassified> {
        if depth > MAX_DEPTH {
            return Err(too_large());
        }
        let mut fields = Vec::new();
        for selection in set.iter().flat_map(|it| it.selections()) {
            let (condition, set) = match selection {
                cst::Selection::Field(field) => {
                    let name = self.text(field.name())?;
                    let arguments = field.arguments().filter(|_| is_root || name == "issue");
                    let arguments = arguments.iter().flat_map(|it| it.arguments());
                    fields.push(Field {
                        name,
                        is_on_pull_request,
                        arguments: self.object(arguments.map(|it| (it.name(), it.value())))?,
                        children: self.fields(field.selection_set(), depth + 1, false, false)?,
                    });
                    continue;
                }
                cst::Selection::InlineFragment(it) => (it.type_condition(), it.selection_set()),
                cst::Selection::FragmentSpread(it) => {
                    let name = self.text(it.fragment_name().and_then(|it| it.name()))?;
                    let fragment = self.fragments.get(&name).ok_or_else(malformed)?;
                    (fragment.type_condition(), fragment.selection_set())
                }
            };
            // The text includes white space, which is scanned again at every use of a fragment.
            self.spend(
                set.as_ref()
                    .map_or(0, |it| it.syntax().text_range().len().into()),
            )?;
            let on = token(condition.and_then(|it| it.named_type()?.name()));
            fields.extend(self.fields(
                set,
                depth + 1,
                is_root,
                on.is_ok_and(|it| it == "PullRequest"),
            )?);
        }
        Ok(fields)
    }

    fn object(
        &mut self,
        members: impl Iterator<Item = (Option<cst::Name>, Option<cst::Value>)>,
    ) -> Result<Map<String, Value>, Unclassified> {
        let mut object = Map::new();
        for (name, value) in members {
            if object
                .insert(self.text(name)?, self.value(value)?)
                .is_some()
            {
                return Err(malformed());
            }
        }
        Ok(object)
    }

    fn value(&mut self, value: Option<cst::Value>) -> Result<Value, Unclassified> {
        self.spend(0)?;
        Ok(match value.ok_or_else(malformed)? {
            cst::Value::Variable(it) => {
                let value = self.variables.get(&token(it.name())?);
                let value = value.ok_or_else(malformed)?.clone();
                self.spend(value.to_string().len())?;
                value
            }
            // An ordinary GraphQL string is also a JSON string.
            cst::Value::StringValue(it) => {
                serde_json::from_str(&self.text(Some(it))?).unwrap_or(OPAQUE)
            }
            cst::Value::EnumValue(it) => self.text(it.name())?.into(),
            cst::Value::NullValue(_) => Value::Null,
            cst::Value::ListValue(list) => {
                let values = list.values().map(|it| self.value(Some(it)));
                Value::Array(values.collect::<Result<_, _>>()?)
            }
            cst::Value::ObjectValue(object) => Value::Object(
                self.object(object.object_fields().map(|it| (it.name(), it.value())))?,
            ),
            cst::Value::IntValue(_) | cst::Value::FloatValue(_) | cst::Value::BooleanValue(_) => {
                OPAQUE
            }
        })
    }

    fn text(&mut self, node: Option<impl CstNode>) -> Result<String, Unclassified> {
        let text = token(node)?;
        self.spend(text.len())?;
        Ok(text)
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Unclassified> {
        self.nodes_left = self.nodes_left.checked_sub(1).ok_or_else(too_large)?;
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }
}

/// The text of a name or a literal. The library's own accessors can panic.
fn token(node: Option<impl CstNode>) -> Result<String, Unclassified> {
    let token = node.and_then(|it| it.syntax().first_token());
    token.map(|it| it.text().to_owned()).ok_or_else(malformed)
}

fn malformed() -> Unclassified {
    invalid("the GraphQL query has a missing or repeated operation, fragment, variable or argument")
}

fn too_large() -> Unclassified {
    invalid(format!(
        "the GraphQL query is too deep or too large: it may have {MAX_DEPTH} levels, \
         {MAX_QUERY_BYTES} bytes, {MAX_TOKENS} tokens, and {MAX_NODES} fields with its fragments expanded"
    ))
}
