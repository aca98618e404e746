//! Columns and rows in the tables of nodes and controllers.

use super::{stores::format_labels, time::format_age};
use wharf_proto::display::{format_bytes, format_cpus, node_state};
use wharf_proto::v1::{Controller, Node};

pub(super) fn columns(wide: bool) -> &'static [&'static str] {
    if wide {
        &[
            "NAME",
            "STATE",
            "AVAILABILITY",
            "TASKS",
            "ADDRESS",
            "CPUS",
            "MEMORY",
            "PLATFORM",
            "KERNEL",
            "CGROUPS",
            "RUNTIMES",
            "LABELS",
            "ID",
            "AGE",
            "MESSAGE",
        ]
    } else {
        &["NAME", "STATE", "AVAILABILITY", "TASKS", "ADDRESS", "AGE", "MESSAGE"]
    }
}

pub(super) fn row(node: &Node, wide: bool) -> Vec<String> {
    let description = node.description.clone().unwrap_or_default();
    let mut row = vec![
        node.name.clone(),
        node_state(node).to_owned(),
        node.availability.clone(),
        node.tasks.to_string(),
        description.address.clone(),
    ];
    if wide {
        let platform = description.platform.clone().unwrap_or_default();
        row.extend([
            format_cpus(description.nano_cpus),
            format_bytes(description.memory),
            format!("{}/{}", platform.os, platform.architecture),
            description.kernel.clone(),
            description.cgroups.clone(),
            description.runtimes.join(","),
            format_labels(&node.labels),
            node.id.clone(),
        ]);
    }
    row.extend([format_age(node.joined), node.message.clone()]);
    row
}

pub(super) fn controller_columns(wide: bool) -> &'static [&'static str] {
    if wide {
        &[
            "NAME",
            "ROLE",
            "VOTES",
            "REACHABLE",
            "BEHIND",
            "VERSION",
            "LEVEL",
            "ADDRESS",
            "TERM",
            "MATCHED",
            "APPLIED",
            "ID",
            "AGE",
            "MESSAGE",
        ]
    } else {
        &["NAME", "ROLE", "VOTES", "REACHABLE", "BEHIND", "VERSION", "LEVEL", "ADDRESS", "AGE", "MESSAGE"]
    }
}

pub(super) fn controller_row(controller: &Controller, wide: bool) -> Vec<String> {
    let yes_or_no = |value: bool| if value { "yes" } else { "no" }.to_owned();
    let mut row = vec![
        controller.name.clone(),
        controller.role.clone(),
        // A new learner counts as voting, because it becomes a voter once it has caught up.
        yes_or_no(!controller.demoted),
        yes_or_no(controller.reachable),
        controller.behind.to_string(),
        controller.version.clone(),
        controller_level(controller),
        controller.address.clone(),
    ];
    if wide {
        row.extend([
            controller.term.to_string(),
            controller.matched.to_string(),
            controller.applied.to_string(),
            controller.id.clone(),
        ]);
    }
    row.extend([format_age(controller.joined), controller.message.clone()]);
    row
}

/// Returns the feature level that the cluster uses, and that of the controller if it is higher.
pub fn controller_level(controller: &Controller) -> String {
    match (controller.cluster_level, controller.level) {
        // 0 means that the controller has not reported its level.
        (_, 0) => "-".to_owned(),
        (cluster, own) if cluster == own => own.to_string(),
        (cluster, own) => format!("{cluster} of {own}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::rows::render, *};
    use wharf_proto::v1::{NodeDescription, Platform, object};

    #[test]
    fn nodes_and_controllers_are_formatted_as_rows() {
        let description = NodeDescription {
            address: "10.0.0.1".to_owned(),
            platform: Some(Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() }),
            nano_cpus: 2_000_000_000,
            memory: 4 << 30,
            ..NodeDescription::default()
        };
        let node = Node {
            id: "1".to_owned(),
            name: "a1".to_owned(),
            state: "ready".to_owned(),
            availability: "active".to_owned(),
            tasks: 3,
            labels: [("disk".to_owned(), "ssd".to_owned())].into(),
            description: Some(description),
            ..Node::default()
        };
        let expected = "\
NAME  STATE  AVAILABILITY  TASKS  ADDRESS   AGE  MESSAGE
a1    ready  active        3      10.0.0.1
";
        assert_eq!(render(object::Object::Node(node.clone()), false), expected);
        let wide = render(object::Object::Node(node), true);
        assert!(wide.contains("  2     4.0GiB  linux/amd64  "), "{wide}");
        assert!(wide.contains("disk=ssd"), "{wide}");
        let with_trouble = |trouble: &str, shutting_down| {
            let description =
                NodeDescription { trouble: trouble.to_owned(), shutting_down, ..Default::default() };
            Node { state: "ready".to_owned(), description: Some(description), ..Node::default() }
        };
        assert_eq!(node_state(&with_trouble("its disk is full", false)), "troubled");
        assert_eq!(node_state(&with_trouble("its machine shuts down", true)), "shutting down");
        assert_eq!(node_state(&with_trouble("", false)), "ready");

        let controller = Controller {
            name: "c1".to_owned(),
            address: "10.0.0.1:7400".to_owned(),
            role: "leader".to_owned(),
            reachable: true,
            version: "0.1.0".to_owned(),
            level: 2,
            cluster_level: 1,
            message: "its disk is nearly full".to_owned(),
            ..Controller::default()
        };
        let expected = "\
NAME  ROLE    VOTES  REACHABLE  BEHIND  VERSION  LEVEL   ADDRESS        AGE  MESSAGE
c1    leader  yes    yes        0       0.1.0    1 of 2  10.0.0.1:7400       its disk is nearly full
";
        assert_eq!(render(object::Object::Controller(controller), false), expected);
    }

    #[test]
    fn amounts_are_rounded_for_display() {
        assert_eq!(format_cpus(250_000_000), "0.25");
        assert_eq!(format_bytes(512 << 20), "512MiB");
        assert_eq!(format_bytes(3 << 30), "3.0GiB");
    }
}
