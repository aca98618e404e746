//! Guards the calls and fields that `docs/api.md` names as public. `public_calls.txt` has their numbers and
//! types. Lines are only added there, because a changed one breaks users' programs.

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use std::collections::BTreeSet;

const PROMISED: &str = include_str!("public_calls.txt");

fn describe_enum(described: &EnumDescriptorProto, lines: &mut BTreeSet<String>) {
    for value in &described.value {
        lines.insert(format!("{}.{} {}", described.name(), value.name(), value.number()));
    }
}

fn describe_message(message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let describe_type = |field: &prost_types::FieldDescriptorProto| match field.type_name() {
        "" => field.r#type().as_str_name().to_owned(),
        name => name.to_owned(),
    };
    for field in &message.field {
        // A map is a list of entries with a key and a value.
        let entry = message.nested_type.iter().find(|entry| {
            entry.name().ends_with("Entry") && field.type_name().rsplit('.').next() == Some(entry.name())
        });
        let kind = match entry {
            Some(entry) => Vec::from_iter(entry.field.iter().map(describe_type)).join(" to "),
            None => describe_type(field),
        };
        let label = if field.oneof_index.is_some() { "WITH_PRESENCE" } else { field.label().as_str_name() };
        lines.insert(format!("{}.{} {} {label} {kind}", message.name(), field.name(), field.number()));
    }
    for nested in &message.enum_type {
        describe_enum(nested, lines);
    }
}

/// Returns a line for each call, field and value.
fn describe_api() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let files = FileDescriptorSet::decode(wharf_proto::DESCRIPTORS).unwrap().file;
    for file in files.iter().filter(|file| file.package() == "wharf.v1") {
        for message in &file.message_type {
            describe_message(message, &mut lines);
        }
        for described in &file.enum_type {
            describe_enum(described, &mut lines);
        }
        for service in &file.service {
            for method in &service.method {
                let form = match (method.client_streaming(), method.server_streaming()) {
                    (false, false) => "unary",
                    (false, true) => "stream",
                    (true, _) => "upload",
                };
                let (input, output) = (method.input_type(), method.output_type());
                lines.insert(format!("{}.{} {input} {form} {output}", service.name(), method.name()));
            }
        }
    }
    lines
}

#[test]
fn public_calls_keep_their_messages() {
    let present = describe_api();
    let broken = Vec::from_iter(PROMISED.lines().filter(|line| !present.contains(*line)));
    assert!(broken.is_empty(), "users' programs rely on {broken:#?}");
}

#[test]
fn the_manual_names_exactly_the_guarded_calls_and_fields() {
    let (_, tables) = include_str!("../../../docs/api.md").split_once("### Public calls").unwrap();
    let mut named = BTreeSet::new();
    for row in tables.lines().filter(|line| line.starts_with("| `")) {
        let mut names = row.split('`').skip(1).step_by(2);
        let owner = names.next().unwrap();
        named.extend(names.map(|name| format!("{owner}.{name}")));
    }
    let guarded =
        BTreeSet::from_iter(PROMISED.lines().map(|line| line.split(' ').next().unwrap().to_owned()));
    assert_eq!(named, guarded);
}
