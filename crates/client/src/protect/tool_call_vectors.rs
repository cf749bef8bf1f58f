//! Runs `tests/clients/vectors/tool-calls.json`, which the Python and TypeScript packages run too.

use chancery_credential::{
    Alternatives, ArgumentLimit, ArgumentValues, ToolCall, ToolCallRefusal, ToolCalls,
    check_tool_call,
};
use serde_json::Value;

fn list<T: std::str::FromStr<Err: std::fmt::Debug>>(texts: &Value) -> Vec<T> {
    let texts = texts.as_array().into_iter().flatten();
    let parse = |text: &Value| text.as_str().unwrap().parse().unwrap();
    texts.map(parse).collect()
}

fn limit(details: &Value) -> ToolCalls {
    let argument = |(name, values): (&String, &Value)| ArgumentLimit {
        name: name.clone(),
        values: match values["minimum"].as_u64() {
            Some(least) => ArgumentValues::Between(least, values["maximum"].as_u64().unwrap()),
            None => {
                let all: Alternatives = serde_json::from_value(values.clone()).unwrap();
                ArgumentValues::OneOf(all.encode().unwrap())
            }
        },
    };
    let arguments = details["arguments"].as_object().into_iter().flatten();
    ToolCalls {
        tool: details["tool"].as_str().unwrap().parse().unwrap(),
        actions: list(&details["actions"]),
        locations: list(&details["locations"]),
        arguments: arguments.map(argument).collect(),
    }
}

#[test]
fn every_tool_call_test_vector_gets_its_expected_decision() {
    let file = include_str!("../../../../tests/clients/vectors/tool-calls.json");
    let file: Value = serde_json::from_str(file).unwrap();
    let vectors = file["vectors"].as_array().unwrap();
    assert!(vectors.len() > 50);
    for vector in vectors {
        let limits = &file["limits"][vector["limits"].as_str().unwrap()];
        let limits: Vec<_> = limits.as_array().unwrap().iter().map(limit).collect();
        let call = ToolCall {
            tool: vector["tool"].as_str().unwrap(),
            action: vector["action"].as_str(),
            location: vector["location"].as_str(),
            arguments: vector["arguments"].as_object().unwrap(),
        };
        let refusal = check_tool_call(&limits, &call).err().map(|why| match why {
            ToolCallRefusal::Tool(_) => "tool".to_owned(),
            ToolCallRefusal::Action => "action".to_owned(),
            ToolCallRefusal::Location => "location".to_owned(),
            ToolCallRefusal::Argument(name) => format!("argument {name}"),
        });
        let expected = vector["refusal"].as_str();
        assert_eq!(refusal.as_deref(), expected, "{}", vector["name"]);
    }
}
