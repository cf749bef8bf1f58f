//! Checks each command's first cluster version against the messages that the previous release knows.

use chancery_authority::{CLUSTER_VERSION, MIN_CLUSTER_VERSION};
use proptest::{
    strategy::{Strategy as _, ValueTree as _},
    test_runner::TestRunner,
};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, Value};

use super::{command::command, samples};

/// The descriptors of `chancery.log.v1` in the previous release.
const RELEASED: &[u8] = include_bytes!("../../../../../tests/releases/41b1f43f/log.binpb");
/// How many samples of each command are checked, so that their optional fields vary.
const SAMPLES: usize = 64;

/// Whether the message's descriptor lacks one of its fields or enum values, at any depth.
fn has_unknown_part(message: &DynamicMessage) -> bool {
    message.unknown_fields().next().is_some()
        || (message.fields()).any(|(field, value)| is_unknown(&field.kind(), value))
}

fn is_unknown(kind: &Kind, value: &Value) -> bool {
    match (kind, value) {
        (_, Value::Message(message)) => has_unknown_part(message),
        (_, Value::List(values)) => values.iter().any(|value| is_unknown(kind, value)),
        (Kind::Message(entry), Value::Map(values)) => {
            let kind = entry.map_entry_value_field().kind();
            values.values().any(|value| is_unknown(&kind, value))
        }
        (Kind::Enum(known), Value::EnumNumber(number)) => known.get_value(*number).is_none(),
        _ => false,
    }
}

#[test]
fn a_command_needs_the_new_version_exactly_if_the_previous_release_lacks_one_of_its_fields() {
    let released = DescriptorPool::decode(RELEASED).unwrap();
    let descriptor = released
        .get_message_by_name("chancery.log.v1.Command")
        .unwrap();
    let mut runner = TestRunner::deterministic();
    for strategy in samples::commands() {
        for _ in 0..SAMPLES {
            let sample = strategy.new_tree(&mut runner).unwrap().current();
            let bytes = command(&sample).encode_to_vec();
            let decoded = DynamicMessage::decode(descriptor.clone(), bytes.as_slice()).unwrap();
            let expected = match has_unknown_part(&decoded) {
                true => CLUSTER_VERSION,
                false => MIN_CLUSTER_VERSION,
            };
            assert_eq!(sample.properties().first_version, expected, "{sample:?}");
        }
    }
}
