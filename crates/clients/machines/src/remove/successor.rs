//! Part of `wharf machine rm`: starts a controller on a free machine before another one leaves, so that the
//! cluster still survives a loss.
//!
//! A controller holds the keys of the cluster. So, as in `wharf machine add`, a machine gets one only if the
//! command or a question names it, and `--yes` answers no such question.

use crate::{
    add::controllers::prepare_machine,
    client_addresses::shares_machine,
    facts::Machine,
    failure::{Failure, Result},
    members::Members,
    output::print_line,
    prompts::confirm,
    redundancy::{DEFAULT_CONTROLLERS, list_candidates},
};
use wharf_model::Availability;
use wharf_proto::v1::{Controller, Node};

/// Machine that may take the place of a controller.
pub(super) struct Successor<'a> {
    node: &'a Node,
    destination: &'a str,
    /// True if the command names it.
    is_named: bool,
}

impl<'a> Successor<'a> {
    /// Returns the node that the command has `named`, or else a free one if `leaving` needs a successor.
    pub(super) fn find(
        members: &'a Members,
        leaving: Option<&Controller>,
        named: Option<&'a str>,
    ) -> Result<Option<Self>> {
        let Some(name) = named else {
            // With an even number of voters, the removal costs no redundancy.
            let voters = members.count_voters();
            let is_needed = leaving.is_some_and(|controller| controller.role != "learner")
                && voters >= DEFAULT_CONTROLLERS
                && !voters.is_multiple_of(2);
            let drained = Availability::Drained.to_string();
            let free = list_candidates(members)
                .into_iter()
                .find(|(node, _)| is_needed && node.availability != drained);
            return Ok(free.map(|(node, destination)| Successor { node, destination, is_named: false }));
        };
        let refuse = |reason: &str| Failure::usage(format!("--controller-to {name}: {reason}"));
        let node = members
            .nodes
            .iter()
            .find(|node| node.name == name)
            .ok_or_else(|| refuse("there is no such node"))?;
        match leaving {
            Some(controller) if shares_machine(node, controller) => {
                Err(refuse("that machine leaves; name another node"))
            }
            Some(_) => {
                Ok(Some(Successor { node, destination: members.find_destination(name), is_named: true }))
            }
            // An earlier run has come this far.
            None if members.controllers.iter().any(|controller| shares_machine(node, controller)) => Ok(None),
            None => Err(refuse("the machine that leaves has no controller; omit this option")),
        }
    }

    /// Returns its line of the plan.
    pub(super) fn describe_plan(&self, yes: bool) -> String {
        let name = &self.node.name;
        match (self.is_named, yes) {
            (true, _) => format!("first: start a controller on {name}"),
            (false, false) => format!("first: offer to start a controller on {name}, which is free"),
            (false, true) => {
                format!("{name} is free; to start a controller there first, add --controller-to {name}")
            }
        }
    }

    /// Returns whether the plan has the controller without a further question.
    pub(super) fn is_named(&self) -> bool {
        self.is_named
    }

    /// Checks the machine, and asks the user unless the command names it. Returns `None` if the removal is to
    /// go on without it.
    pub(super) async fn choose(&self, members: &Members, yes: bool) -> Result<Option<Machine>> {
        if yes && !self.is_named {
            return Ok(None);
        }
        let (machine, rules) = match prepare_machine(members, self.node, self.destination).await {
            Err(failure) if !self.is_named => {
                eprintln!("warning: no controller for {}", failure.message);
                return Ok(None);
            }
            prepared => prepared?,
        };
        rules.iter().try_for_each(|line| print_line(line))?;
        let question = format!(
            "Start a controller on {} first, so that the cluster keeps their number?",
            machine.shell.name
        );
        Ok(confirm(&question, self.is_named).await.is_ok().then_some(machine))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::SSH_LABEL;
    use wharf_proto::v1::NodeDescription;

    #[test]
    fn a_free_machine_is_offered_if_the_removal_would_cost_redundancy() {
        let plan = |change: fn(&mut Members), named: Option<&str>, yes: bool| {
            let mut members = Members::example(5);
            for (index, (node, controller)) in
                members.nodes.iter_mut().zip(&mut members.controllers).enumerate()
            {
                let address = format!("192.0.2.{}", index + 1);
                controller.address = format!("{address}:7400");
                node.description = Some(NodeDescription { address, ..NodeDescription::default() });
                node.labels.insert(SSH_LABEL.to_owned(), format!("host{}", index + 1));
            }
            change(&mut members);
            match Successor::find(&members, members.controllers.first(), named) {
                Ok(found) => found.map(|found| found.describe_plan(yes)).unwrap_or_default(),
                Err(failure) => failure.message,
            }
        };
        let three: fn(&mut Members) = |members| members.controllers.truncate(3);
        assert_eq!(plan(three, None, false), "first: offer to start a controller on m4, which is free");
        assert!(plan(three, None, true).ends_with("add --controller-to m4"));
        assert_eq!(plan(three, Some("m5"), true), "first: start a controller on m5");
        assert!(plan(three, Some("m1"), true).contains("that machine leaves"));
        assert!(plan(three, Some("m9"), true).contains("no such node"));
        assert_eq!(plan(|_| (), None, false), "", "no machine is free");
        assert_eq!(plan(|members| members.controllers.truncate(4), None, false), "", "three remain");
        let unfit: fn(&mut Members) = |members| {
            members.controllers.truncate(3);
            members.nodes[3].untrusted = true;
            members.nodes[4].availability = Availability::Drained.to_string();
        };
        assert_eq!(plan(unfit, None, false), "");
    }
}
