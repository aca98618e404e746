//! Checks of `wharf doctor` for the programs of a machine: those that its features need, and a controller
//! that lacks the settings of its unit.

use crate::{checks::Finding, facts::Facts, members::Members};
use wharf_proto::v1::Node;
use wharf_units::text::quote_word;

/// Returns a problem for each program that a node lacks although the cluster needs it. The controllers add
/// these to the node's limitations.
pub(super) fn check_needed_programs(node: &Node) -> Vec<Finding> {
    let Some(description) = &node.description else { return Vec::new() };
    let texts = description.missing_programs.iter().filter_map(|name| description.limitations.get(name));
    texts.map(|text| Finding::problem(&format!("node {}", node.name), text)).collect()
}

/// Returns the problem of a controller that was only ever started by hand,
/// with a remedy that keeps its address.
pub(super) fn check_unit_settings(name: &str, facts: &Facts, members: Option<&Members>) -> Option<Finding> {
    if !facts.lacks_controller_settings() {
        return None;
    }
    let known = members.and_then(|members| members.find_controller(facts));
    let (address, doubt) = match known {
        Some(controller) => (controller.address.clone(), ""),
        None => (format!("{}:7400", facts.get("address")), ", check that this is the address that it had"),
    };
    let setting = format!("WHARF_CONTROLLER_ARGS=--advertise {address}");
    let setting = quote_word(&setting);
    let text = format!(
        "wharf-controller does not run as a unit, so it stays down after a reboot; end it if it was started by \
         hand{doubt}, and run there: install -d -m 700 /etc/wharf && echo {setting} >/etc/wharf/controller.env && \
         systemctl enable --now wharf-controller"
    );
    Some(Finding::problem(name, &text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::CONTROLLER;
    use wharf_proto::v1::NodeDescription;

    #[test]
    fn the_remedy_for_a_controller_without_settings_keeps_its_address() {
        let mut members = Members::example(1);
        members.controllers[0].address = "192.0.2.7:7411".to_owned();
        let check = |changes: &str| {
            check_unit_settings("m", &Facts::example(changes, &[(CONTROLLER, "c1")]), Some(&members))
        };
        assert!(check("unconfigured=controller").unwrap().text.contains("--advertise 192.0.2.7:7411"));
        assert!(check("").is_none());
        assert!(check("unconfigured=controller\ncontroller.state=active").is_none());
    }

    #[test]
    fn only_a_needed_program_is_a_problem() {
        let description = NodeDescription {
            missing_programs: vec!["git".to_owned(), "restic".to_owned()],
            limitations: [("restic".to_owned(), "it lacks restic".to_owned())].into(),
            ..NodeDescription::default()
        };
        let node = Node { name: "a1".to_owned(), description: Some(description), ..Node::default() };
        let texts: Vec<String> = check_needed_programs(&node).into_iter().map(|found| found.text).collect();
        assert_eq!(texts, ["node a1: it lacks restic"]);
    }
}
