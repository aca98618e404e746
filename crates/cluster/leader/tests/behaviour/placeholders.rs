//! Expansion of Swarm's template placeholders.

use wharf_model::{
    ServiceName, Slot,
    expand::{TaskContext, expand, expand_volume_name, may_expand_to, parse_parts},
    ids::{NodeId, ServiceId, TaskId},
};

/// Expands `text` twice: as any setting, and as the name of a volume. There, invalid characters become
/// dashes, and those at the start are removed. Ids are in base 36: the service is `a`, the task `z`.
fn expand_text(text: &str, slot: Slot) -> String {
    let name = ServiceName::new("shop", "web");
    let labels = [("tier", "front"), ("com.shop/zone", "../b")];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let context = TaskContext {
        service: ServiceId(10),
        name: &name,
        labels: &labels,
        slot,
        node: None,
        task: Some(TaskId(35)),
    };
    let volume = expand_volume_name(text, &context).into_owned();
    format!("{} {volume}", expand(text, &context))
}

#[test]
fn placeholders_are_replaced_as_in_swarm() {
    let cases = [
        ("plain", "plain plain"),
        ("{{.Service.Name}}-{{ .Task.Slot }}", "shop_web-3 shop_web-3"),
        ("{{.Task.Name}}", "shop_web.3.z shop_web.3.z"),
        ("{{.Service.ID}}{{.Service.Labels.tier}}", "afront afront"),
        (r#"{{index .Service.Labels "com.shop/zone"}}"#, "../b b"),
        (r#"{{"{{"}}.Task.Slot}}"#, "{{.Task.Slot}} Task.Slot--"),
    ];
    for (text, expected) in cases {
        assert_eq!(expand_text(text, Slot::Replica(3)), expected, "{text}");
    }
    assert_eq!(expand_text("{{.Task.Slot}}", Slot::Node(NodeId(11))), "b b");
}

#[test]
fn text_with_unknown_placeholders_is_not_changed() {
    let texts = [
        "Host(`{{ normalize .Name }}`) {{.Task.Slot}}",
        "{{.Service.Labels.absent}}",
        "{{.Node.Hostname}}",
        "{{",
        "{{}}",
        "}}{{\"}}",
        "{{.Service.Labels.}}",
        "{{index .Service.Labels tier}}",
    ];
    for text in texts {
        assert_eq!(expand_text(text, Slot::Replica(1)), format!("{text} {text}"));
    }
    assert_eq!(parse_parts("a {{.Task.Slot}} {{ .Names }} b"), Err("{{ .Names }}"));
    assert_eq!(parse_parts("{{ü"), Err("{{ü"));
}

#[test]
fn names_with_placeholders_are_recognised() {
    // Name in the spec, name of a volume, and whether the first can expand to the second. `false`:
    // placeholders expand to at least one character.
    for (name, volume, expected) in [
        ("data", "data", true),
        ("data", "data-1", false),
        ("data-{{.Task.Slot}}", "data-12", true),
        ("data-{{.Task.Slot}}", "data-", false),
        ("{{.Task.Slot}}-{{.Node.ID}}-x", "1-b-x", true),
        ("{{.Task.Slot}}-x", "1-y", false),
        ("}}a{{", "a", false),
    ] {
        assert_eq!(may_expand_to(name, volume, false), expected, "{name} {volume}");
    }
    // `true`: placeholders can expand to nothing, such as the placeholders of empty labels.
    for (name, volume, expected) in [
        ("data{{.Service.Labels.x}}", "data", true),
        ("{{.Service.Labels.x}}-data", "data", true),
        ("data-{{.Service.Labels.x}}", "data", false),
        ("}}a{{", "a", false),
    ] {
        assert_eq!(may_expand_to(name, volume, true), expected, "{name} {volume}");
    }
}
