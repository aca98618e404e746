//! Describes networks.

use super::{
    Described, Description, Page, Removal, Row, Value,
    cells::{format_labels, format_owner},
};
use crate::v1::{Kind, Network, NetworkMember, NetworkPart, NetworkSpec, RemoveNetworkRequest};
use std::borrow::Cow;

/// Describes networks as a kind of object.
pub const NETWORKS: Description = Description {
    has_details: true,
    remove: Some(|mut api, request| {
        let request = request.map(|Removal { request_id, name }| RemoveNetworkRequest { request_id, name });
        Box::pin(async move { api.remove_network(request).await })
    }),
    rm_refusal: Some("to remove networks, use: wharf network rm"),
    ..Description::new(Kind::Network, "network", "networks", &["network", "net"])
};

pub(super) const PAGE: Page = Page {
    kinds: &[Kind::Network],
    address: "networks",
    label: "Networks",
    icon: "M7 2h4v4H7zM2 12h4v4H2zM12 12h4v4h-4zM9 6v3M4 12V9h10v3",
    title: "Networks",
    summary: "Services in one network reach each other by their names.",
    empty: "There are no networks.",
    list_command: "wharf network ls",
    commands: &[("Create", "wharf network create NAME"), ("Show addresses", "wharf describe network NAME")],
};

impl Described for Network {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn row(&self) -> Row {
        let spec = self.spec.clone().unwrap_or_default();
        Row::default()
            .with("NAME", &self.name)
            .with("STACK", format_owner(&self.name, &self.stack, self.spec.as_ref().map(|spec| &spec.labels)))
            .with("DRIVER", &spec.driver)
            .with("SUBNET", &self.subnet)
            // A network has one part for each of its nodes.
            .with("NODES", self.parts.len())
            .with("SERVICES", self.services.len())
            .with_wide("VNI", self.vni)
            .with_wide("OPTIONS", list_options(&spec).join(","))
            .with_wide("LABELS", format_labels(&spec.labels))
            .with("AGE", Value::Age(self.created))
    }

    fn page_row(&self) -> Row {
        let spec = self.spec.clone().unwrap_or_default();
        Row::default()
            .with("Network", &self.name)
            .with_wide("Kind", [vec![spec.driver.as_str()], list_options(&spec)].concat().join(", "))
            .with("Subnet", Value::Code(self.subnet.clone()))
            .with_wide("Nodes", self.parts.len())
            .with(
                "Services",
                Value::Services(self.services.iter().map(|member| member.service.clone()).collect()),
            )
    }

    fn details(&self) -> Row {
        let spec = self.spec.clone().unwrap_or_default();
        let lines = Row::default()
            .with("Network", &self.name)
            .with("Stack", &self.stack)
            .with("State", if self.removing { "removing" } else { "" })
            .with("Driver", &spec.driver)
            .with("Options", list_options(&spec).join(", "))
            .with("Subnet", &self.subnet)
            .with("VNI", self.vni)
            .with("Created", Value::Time(self.created));
        spec.labels.iter().fold(lines, |lines, (key, value)| lines.with("Label", format!("{key}={value}")))
    }

    fn detail_tables(&self) -> Vec<Vec<Row>> {
        let service = |member: &NetworkMember| {
            Row::default().with("SERVICE", &member.service).with("ADDRESS", &member.address)
        };
        let node = |part: &NetworkPart| Row::default().with("NODE", &part.node).with("SUBNET", &part.subnet);
        vec![self.services.iter().map(service).collect(), self.parts.iter().map(node).collect()]
    }
}

/// Returns the options that are set.
fn list_options(spec: &NetworkSpec) -> Vec<&'static str> {
    let options = [
        (spec.internal, "internal"),
        (spec.attachable, "attachable"),
        (spec.encrypted, "encrypted"),
        (spec.ipv6, "ipv6"),
    ];
    options.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect()
}
