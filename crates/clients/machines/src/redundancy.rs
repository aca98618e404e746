//! Tells that a cluster depends on a single machine, and which machines could get further controllers.

use crate::{
    client::Client,
    client_addresses::shares_machine,
    members::{Members, SSH_LABEL},
    operations::rights::request_rights,
    output::advise,
};
use wharf_model::NodeState;
use wharf_proto::v1::Node;
use wharf_units::{CommandLine, text::escape_value};

/// Smallest number of controllers that survives the loss of one.
pub(super) const DEFAULT_CONTROLLERS: usize = 3;

/// Returns the nodes that could get a controller, as far as the cluster knows, with their SSH destinations.
pub(super) fn list_candidates(members: &Members) -> Vec<(&Node, &str)> {
    let is_suitable = |node: &&Node| {
        node.state() == Some(NodeState::Ready)
            && !node.untrusted
            && node.description.as_ref().is_none_or(|found| found.translated_address.is_empty())
            && !members.controllers.iter().any(|controller| shares_machine(node, controller))
    };
    let suitable = members.nodes.iter().filter(is_suitable);
    suitable.filter_map(|node| Some((node, node.labels.get(SSH_LABEL)?.as_str()))).collect()
}

/// Returns the command that brings the cluster to `count` controllers. It has a placeholder for each machine
/// that the cluster lacks.
pub(super) fn format_command(members: &Members, count: usize) -> String {
    let known = list_candidates(members).into_iter().map(|(_, destination)| destination);
    let machines =
        known.chain(std::iter::repeat("USER@HOST")).take(count.saturating_sub(members.count_voters()));
    advise(&CommandLine::wharf(["machine", "add", "--controllers"]).arg(count.to_string()).args(machines))
}

/// Returns a line for `wharf status` if the loss of one machine would stop the cluster. It is only a hint, so
/// a failed request gives none. Only admins get it, because others cannot add machines.
pub async fn fetch_hint(client: &Client) -> Option<String> {
    let hint = describe_risk(&Members::fetch(client).await.ok()?)?;
    let is_user = request_rights(client, "").await.is_ok_and(|(_, rights)| !rights.is_admin());
    (!is_user).then_some(hint)
}

fn describe_risk(members: &Members) -> Option<String> {
    let voters = members.controllers.iter().filter(|controller| controller.role != "learner");
    let names: Vec<&str> = voters.map(|controller| controller.name.as_str()).collect();
    (1..DEFAULT_CONTROLLERS).contains(&names.len()).then(|| {
        format!(
            "the loss of {} would stop the cluster; three controllers survive that: {}",
            escape_value(&names.join(" or ")),
            format_command(members, DEFAULT_CONTROLLERS)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::NodeDescription;

    #[test]
    fn fewer_than_three_controllers_give_a_command_with_the_other_machines() {
        let mut members = Members::example(3);
        for (index, (node, controller)) in members.nodes.iter_mut().zip(&mut members.controllers).enumerate()
        {
            let address = format!("192.0.2.{}", index + 1);
            controller.address = format!("{address}:7400");
            node.description = Some(NodeDescription { address, ..NodeDescription::default() });
            node.labels.insert(SSH_LABEL.to_owned(), format!("host{}", index + 1));
        }
        let expect = |members: &Members, lost: &str, machines: &str| {
            let line = describe_risk(members).unwrap_or_default();
            assert!(line.starts_with(&format!("the loss of {lost} would")), "{line}");
            assert!(line.ends_with(&format!("--controllers 3 {machines}")), "{line}");
        };
        assert_eq!(describe_risk(&members), None);
        members.controllers.pop();
        expect(&members, "m1 or m2", "host3");
        members.controllers.pop();
        expect(&members, "m1", "host2 host3");
        members.nodes[1].untrusted = true;
        expect(&members, "m1", "host3 USER@HOST");
    }
}
