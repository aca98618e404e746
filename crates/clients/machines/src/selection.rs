//! Finds the machines that an upgrade or a reboot takes one after the other, and ranks them.

use crate::{
    checks,
    facts::{CONTROLLER, Facts, Machine, Program},
    failure::{Failure, Result},
    members::{Members, SSH_LABEL},
    steps::advise,
};
use wharf_proto::v1::{Controller, Node};

/// Members whose machines a command needs.
pub(super) struct Selection<'a> {
    /// Destinations of `--ssh`. The other nodes are reached by their label `wharf.ssh`.
    pub(super) ssh: &'a [String],
    /// Names of `--skip`. They exempt nodes, but no controllers.
    pub(super) skip: &'a [String],
    pub(super) nodes: Vec<&'a Node>,
    pub(super) controllers: Vec<&'a Controller>,
}

impl<'a> Selection<'a> {
    /// Logs in to the machines.
    ///
    /// # Errors
    /// If a login fails, a machine is not a member of this cluster, or the machine of a member is not found.
    pub(super) async fn find_machines(&self, members: &Members) -> Result<Vec<Machine>> {
        let is_member = |name: &str| {
            members.nodes.iter().any(|node| node.name == name)
                || members.controllers.iter().any(|controller| controller.name == name)
        };
        if let Some(unknown) = self.skip.iter().find(|name| !is_member(name)) {
            return Err(Failure::not_found(format!("--skip: there is no node {unknown}")));
        }
        let mut found = Machine::inspect_all(self.ssh, &[]).await?;
        let missing = self.list_missing_nodes(&found, members);
        let labelled = Vec::from_iter(missing.iter().filter_map(|node| node.labels.get(SSH_LABEL).cloned()));
        let advice =
            "To reach a machine differently, use --ssh USER@HOST. To leave out its node, use --skip NODE";
        found.extend(Machine::inspect_all(&labelled, &[]).await.map_err(|failure| advise(failure, advice))?);

        let mut machines: Vec<Machine> = Vec::new();
        for machine in found {
            let name = &machine.shell.name;
            let facts = &machine.facts;
            if let Some(finding) = checks::check_membership(name, facts, members) {
                return Err(Failure::failed(finding.text));
            }
            if !facts.is_member() {
                return Err(Failure::failed(format!("{name} is no machine of this cluster\n{advice}")));
            }
            let is_skipped = members.find_node(facts).is_some_and(|node| self.skip.contains(&node.name));
            if !is_skipped && !machines.iter().any(|other| other.is_same(&machine)) {
                machines.push(machine);
            }
        }
        self.check_complete(&machines, members)?;
        Ok(machines)
    }

    fn list_missing_nodes(&self, machines: &[Machine], members: &Members) -> Vec<&'a Node> {
        let is_found =
            |node: &Node| machines.iter().any(|machine| members.find_node(&machine.facts) == Some(node));
        let nodes = self.nodes.iter().copied();
        nodes.filter(|node| !self.skip.contains(&node.name) && !is_found(node)).collect()
    }

    fn check_complete(&self, machines: &[Machine], members: &Members) -> Result<()> {
        let controllers = Vec::from_iter(self.controllers.iter().filter(|controller| {
            machines.iter().all(|machine| machine.facts.find_id(CONTROLLER) != Some(&controller.id))
        }));
        let nodes = self.list_missing_nodes(machines, members);
        let missing = controllers.iter().map(|controller| format!("controller {}", controller.name));
        let missing = Vec::from_iter(missing.chain(nodes.iter().map(|node| format!("node {}", node.name))));
        if missing.is_empty() {
            return Ok(());
        }
        let limit = if controllers.iter().any(|controller| self.skip.contains(&controller.name)) {
            ". Only nodes without a controller can be left out with --skip"
        } else {
            ""
        };
        Err(Failure::usage(format!(
            "the machines of these members are unknown or skipped: {}; name each with --ssh USER@HOST{limit}",
            missing.join(", ")
        )))
    }
}

/// Returns the position of a machine in the order of the restarts; lower comes first.
///
/// Machines that a previous attempt has broken come first, because the others wait for their health. Then
/// come the followers, and then the leader, so that the leadership changes only once. Machines without a
/// controller are last.
pub(super) fn rank(facts: &Facts, members: &Members) -> u8 {
    match members.find_controller(facts) {
        Some(controller) if !controller.reachable => 0,
        _ if facts.programs.iter().any(Program::is_failing) => 1,
        Some(controller) if controller.role != "leader" => 2,
        Some(_) => 3,
        None => 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::AGENT;

    #[test]
    fn broken_machines_come_first_then_followers_the_leader_and_nodes() {
        let mut members = Members::example(3);
        members.controllers[2].reachable = false;
        let machines = [
            ("", CONTROLLER, "c3"),
            ("agent.state=failed", AGENT, "n2"),
            ("", CONTROLLER, "c2"),
            ("", CONTROLLER, "c1"),
            ("", AGENT, "n1"),
        ];
        let ranks =
            machines.map(|(changes, role, id)| rank(&Facts::example(changes, &[(role, id)]), &members));
        assert!(ranks.is_sorted_by(|first, second| first < second), "{ranks:?}");
    }
}
