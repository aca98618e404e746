//! The key `x-wharf-allow`.

use wharf_model::AllowedSources;

use crate::common::{load_diagnostics, load_project};

fn create_file(value: &str) -> String {
    format!(
        "services:\n  git:\n    image: a\n    ports: ['2222:22', 80-81:3000-3001]\n    x-wharf-allow: {value}\n"
    )
}

/// Loads the key, and checks that its printed form has the same meaning.
fn load(value: &str) -> AllowedSources {
    let project = load_project(&create_file(value));
    let printed = load_project(&wharf_compose::to_yaml(&project).unwrap());
    assert_eq!(printed.services["git"].allowed_sources, project.services["git"].allowed_sources);
    project.services["git"].allowed_sources.clone()
}

fn describe_limit(allowed: &AllowedSources, port: u16) -> Option<String> {
    Some(Vec::from_iter(allowed.find_limit(port)?.iter().map(ToString::to_string)).join(" "))
}

#[test]
fn a_list_limits_all_ports_and_a_mapping_each_one() {
    let all = load("[10.1.0.0/16, '2001:db8::/32', 10.0.0.0/8, 203.0.113.7]");
    for port in [22, 3001, 9] {
        assert_eq!(describe_limit(&all, port).unwrap(), "10.0.0.0/8 203.0.113.7 2001:db8::/32");
    }
    let each = load("{22: 203.0.113.7, 3000-3001: everybody}");
    let limits = [22, 3001, 9].map(|port| describe_limit(&each, port));
    assert_eq!(limits, [Some("203.0.113.7".to_owned()), None, Some(String::new())]);
}

#[test]
fn a_missing_value_never_opens_a_port() {
    for value in ["[]", "['${UNSET:-}']"] {
        assert_eq!(describe_limit(&load(value), 22).unwrap(), "", "{value}");
    }
    for value in ["", "${UNSET:-}", "{}"] {
        assert!(load_diagnostics(&create_file(value)).contains("x-wharf-allow"), "{value}");
    }
}

#[test]
fn mistakes_are_errors() {
    let too_many = Vec::from_iter((0..129).map(|last| format!("10.0.0.{last}"))).join(", ");
    for (value, message) in [
        ("[example.org]", "is not an address or a range"),
        ("[10.0.0.0/33]", "is not an address or a range"),
        ("[203.0.113.7/2]", "write 192.0.0.0/2, or 203.0.113.7 for one address"),
        ("['::ffff:10.0.0.1']", "write its IPv4 address"),
        ("{22: []}", "does not say who may connect to port 3000"),
        ("{2222: [], 22: [], 3000-3001: []}", "name the port of the container"),
        (&format!("[{too_many}]"), "more than 128 address ranges"),
        ("[]\n    network_mode: host", "the node's own firewall decides"),
    ] {
        let found = load_diagnostics(&create_file(value));
        assert!(found.contains(message), "{value}: {found}");
    }
}

#[test]
fn a_label_is_valid_and_agrees_with_the_key() {
    let create = |label: &str| create_file(&format!("[203.0.113.7]\n    labels: {{wharf.allow: '{label}'}}"));
    load_project(&create("22=203.0.113.7, 3000-3001=203.0.113.7"));
    for (label, message) in [
        ("everybody", "allow different addresses"),
        ("ssh=203.0.113.7", "is not a port of the container"),
        ("", "is not an address or a range"),
    ] {
        let found = load_diagnostics(&create(label));
        assert!(found.contains(message), "{label}: {found}");
    }
}
