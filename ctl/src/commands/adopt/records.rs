//! The records of adoptions: one for each project and each node with containers or data of it. The cluster
//! stores the client's [`Intent`] with each, so that any client can continue or undo the adoption, and the
//! node adds its progress.

use crate::{
    client::Client,
    failure::{Failure, Result, UNREACHABLE},
    output::advise_wharf,
    steps::adoptions::{list_in_time, list_on_node},
};
use futures::future::join_all;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::NodeState;
pub(super) use wharf_proto::v1::{AdoptionIntent as Intent, AdoptionPlace as Place, TakenImage};
use wharf_proto::{
    adoption::keep_intent,
    v1::{AdoptionPhase, AdoptionRecord, Node, StackSpec},
};
use wharf_units::text::escape_value;

/// Record of one project on one node.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) node: String,
    pub(super) record: AdoptionRecord,
    /// Decoded `spec` of its intent. It has only a name if the cluster was restored without the adoption.
    pub(super) spec: Option<StackSpec>,
}

/// Adoption of a group of projects, which stop and start together.
pub(super) struct Adoption {
    /// In the order in which their stacks are applied.
    pub(super) parts: Vec<Part>,
    /// Intent of the group, without `spec`.
    pub(super) intent: Intent,
    /// Nodes of the group that have not listed their records.
    pub(super) silent_nodes: BTreeSet<String>,
}

/// Progress of an adoption over all its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Docker runs all containers, so the plan can be made anew.
    Copying,
    /// Some of Docker's containers are stopped, and the stacks are not known to work.
    Switching,
    Adopted,
    /// The way back has begun, and is the only way.
    Returning,
}

impl Stage {
    fn find(phases: &[AdoptionPhase]) -> Self {
        if phases.iter().any(|phase| matches!(phase, AdoptionPhase::Returning | AdoptionPhase::Returned)) {
            Stage::Returning
        } else if phases.contains(&AdoptionPhase::Adopted) {
            // One node is told so only after all stacks have worked.
            Stage::Adopted
        } else if phases.iter().all(|phase| *phase == AdoptionPhase::Copying) {
            Stage::Copying
        } else {
            Stage::Switching
        }
    }
}

impl Adoption {
    pub(super) fn stage(&self) -> Stage {
        Stage::find(&Vec::from_iter(self.parts.iter().map(|part| part.record.phase())))
    }

    /// Returns whether the cluster stores all its records, so that they are an admin's.
    pub(super) fn is_replicated(&self) -> bool {
        self.parts.iter().all(|part| part.record.is_replicated)
    }

    /// Returns a part whose node no longer has its record.
    pub(super) fn find_lost_part(&self) -> Option<&Part> {
        self.parts.iter().find(|part| part.record.is_lost)
    }

    pub(super) fn has_project(&self, name: &str) -> bool {
        self.intent.places.iter().any(|place| place.name == name)
    }

    /// Returns the names of the projects, for a message.
    pub(super) fn describe(&self) -> String {
        let names = BTreeSet::from_iter(self.intent.places.iter().map(|place| place.name.as_str()));
        escape_value(&Vec::from_iter(names).join(", "))
    }

    /// Returns the stacks in the order in which they are applied.
    pub(super) fn list_specs(&self) -> Vec<&StackSpec> {
        let mut seen = BTreeSet::new();
        let specs = self.parts.iter().filter_map(|part| part.spec.as_ref());
        specs.filter(|spec| seen.insert(spec.name.clone())).collect()
    }

    /// Fails unless all nodes have answered. Without one, a service could start on old data, or beside a
    /// writer.
    pub(super) fn check_nodes(&self) -> Result<()> {
        match self.silent_nodes.first() {
            None => Ok(()),
            Some(node) => Err(Failure::failed(format!(
                "{}: node {} has a part of this adoption, and does not answer; try again when it is ready",
                self.describe(),
                escape_value(node)
            ))),
        }
    }

    /// Returns this adoption with the present progress of its nodes.
    pub(super) async fn read_again(&self, client: &Client) -> Result<Adoption> {
        let mut records = BTreeMap::new();
        for node in BTreeSet::from_iter(self.parts.iter().map(|part| part.node.as_str())) {
            records.insert(node, list_on_node(client, node).await?);
        }
        let refresh = |part: &Part| {
            let listed = records.get(part.node.as_str())?;
            let record = listed.iter().find(|record| record.name == part.record.name)?;
            Some(Part {
                node: part.node.clone(),
                record: keep_intent(&part.record, record.clone()),
                spec: part.spec.clone(),
            })
        };
        let parts = self.parts.iter().filter_map(refresh).collect();
        Ok(Adoption { parts, intent: self.intent.clone(), silent_nodes: self.silent_nodes.clone() })
    }
}

/// Returns all adoptions, and the names of the nodes that have answered. A node that cannot take part only
/// causes a warning, unless it is `needed` or no other answers.
pub(super) async fn list(
    client: &Client,
    nodes: &[Node],
    needed: Option<&str>,
) -> Result<(Vec<Adoption>, BTreeSet<String>)> {
    let (ready, others): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().partition(|node| node.state() == Some(NodeState::Ready));
    let is_heard = |node: &Node| !node.untrusted || needed == Some(node.name.as_str());
    let heard = BTreeSet::from_iter(nodes.iter().filter(|node| is_heard(node)).map(|node| node.name.clone()));
    // An untrusted node must not hold up the adoptions of the others.
    let mut calls = Vec::new();
    for node in &ready {
        let (name, is_awaited) = (node.name.as_str(), heard.contains(&node.name));
        calls.push(async move {
            if is_awaited { list_on_node(client, name).await } else { list_in_time(client, name).await }
        });
    }
    let answers = join_all(calls).await;
    let has_answer = answers.iter().any(Result::is_ok);
    let mut by_node = BTreeMap::new();
    for (node, answer) in ready.into_iter().zip(answers) {
        match answer {
            Ok(records) => {
                by_node.insert(node.name.clone(), records);
            }
            Err(failure) if !has_answer || needed == Some(node.name.as_str()) => return Err(failure),
            Err(failure) if failure.exit_code == UNREACHABLE && needed.is_none() => return Err(failure),
            Err(failure) => eprintln!("warning: leaving out {}", failure.message),
        }
    }
    for node in others {
        eprintln!("warning: leaving out {}: it is not ready", node.name);
    }
    for node in remove_unproven(&mut by_node, &heard) {
        eprintln!(
            "warning: leaving out the records that only {node} has, because it is not trusted; to see them: {}",
            advise_wharf(["adopt", "--plan", "--node", &node])
        );
    }
    let answering = by_node.keys().cloned().collect();
    Ok((assemble(by_node)?, answering))
}

/// Removes the records for which neither the cluster speaks, nor one of the nodes that are `heard`. Returns
/// the nodes that had any.
fn remove_unproven(
    by_node: &mut BTreeMap<String, Vec<AdoptionRecord>>,
    heard: &BTreeSet<String>,
) -> Vec<String> {
    let read_places =
        |record: &AdoptionRecord| Intent::decode(record.plan.clone()).map(|intent| intent.places).ok();
    let mut groups = Vec::new();
    for (_, records) in by_node.iter().filter(|(node, _)| heard.contains(*node)) {
        groups.extend(records.iter().filter_map(read_places));
    }
    let mut nodes = Vec::new();
    for (node, records) in by_node.iter_mut().filter(|(node, _)| !heard.contains(*node)) {
        let count = records.len();
        records.retain(|record| {
            let own = Place { node: node.clone(), name: record.name.clone() };
            record.is_replicated
                || read_places(record).is_some_and(|places| places.contains(&own) && groups.contains(&places))
        });
        if records.len() < count {
            nodes.push(node.clone());
        }
    }
    nodes
}

/// Groups the records of the nodes that have answered.
fn assemble(by_node: BTreeMap<String, Vec<AdoptionRecord>>) -> Result<Vec<Adoption>> {
    let answering = BTreeSet::from_iter(by_node.keys().cloned());
    let mut adoptions: Vec<Adoption> = Vec::new();
    for (node, records) in by_node {
        for record in records {
            let place = Place { node: node.clone(), name: record.name.clone() };
            let intent = Intent::decode(record.plan.clone()).ok();
            let Some(mut intent) = intent.filter(|intent| intent.places.contains(&place)) else {
                let name = escape_value(&record.name);
                return Err(Failure::failed(format!(
                    "{node}: the record of the adoption of {name} is damaged"
                )));
            };
            let mut spec = intent.spec.take();
            if spec.is_none() && !record.stack.is_empty() {
                spec = Some(StackSpec { name: record.stack.clone(), ..StackSpec::default() });
            }
            let part = Part { node: node.clone(), record, spec };
            match adoptions.iter().position(|known| known.intent.places == intent.places) {
                Some(position) => adoptions[position].parts.push(part),
                None => {
                    let nodes = intent.places.iter().map(|place| place.node.clone());
                    let silent_nodes = nodes.filter(|node| !answering.contains(node)).collect();
                    adoptions.push(Adoption { parts: vec![part], intent, silent_nodes });
                }
            }
        }
    }
    for Adoption { parts, intent, .. } in &mut adoptions {
        parts.sort_by_key(|part| {
            intent.places.iter().position(|place| place.node == part.node && place.name == part.record.name)
        });
    }
    Ok(adoptions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::TakenImage;

    #[test]
    fn the_phases_of_the_nodes_give_the_direction() {
        use AdoptionPhase::{Adopted, Copying, Delivered, Returned, Returning, Stopped};
        assert_eq!(Stage::find(&[Copying, Copying]), Stage::Copying);
        assert_eq!(Stage::find(&[Copying, Stopped]), Stage::Switching);
        assert_eq!(Stage::find(&[Delivered, Delivered]), Stage::Switching);
        assert_eq!(Stage::find(&[Delivered, Adopted]), Stage::Adopted);
        assert_eq!(Stage::find(&[Adopted, Returning]), Stage::Returning);
        assert_eq!(Stage::find(&[Returned, Copying]), Stage::Returning);
    }

    #[test]
    fn records_form_groups_in_their_order_and_name_missing_nodes() {
        let create = |name: &str, places: &[(&str, &str)]| {
            let places =
                places.iter().map(|&(node, name)| Place { node: node.to_owned(), name: name.to_owned() });
            let spec = Some(StackSpec { name: name.to_owned(), ..StackSpec::default() });
            let intent = Intent { spec, places: places.collect(), ..Intent::default() };
            let plan = intent.encode_to_vec().into();
            AdoptionRecord { name: name.to_owned(), plan, ..AdoptionRecord::default() }
        };
        let shared = [("a1", "shop"), ("a2", "shop"), ("a1", "blog")];
        let wiki = create("wiki", &[("a1", "wiki"), ("a3", "wiki")]);
        let by_node = BTreeMap::from([
            ("a1".to_owned(), vec![create("blog", &shared), create("shop", &shared), wiki]),
            ("a2".to_owned(), vec![create("shop", &shared)]),
        ]);
        let adoptions = assemble(by_node).unwrap();
        assert_eq!(Vec::from_iter(adoptions.iter().map(Adoption::describe)), ["blog, shop", "wiki"]);
        let stacks = Vec::from_iter(adoptions[0].list_specs().into_iter().map(|spec| spec.name.as_str()));
        assert_eq!(stacks, ["shop", "blog"]);
        assert!(adoptions[0].check_nodes().is_ok());
        assert!(adoptions[1].check_nodes().unwrap_err().message.contains("node a3"));
        assert!(assemble(BTreeMap::from([("a9".to_owned(), vec![create("shop", &shared)])])).is_err());

        // An untrusted node counts only for what the cluster stores, or a trusted node has recorded for it.
        let stored = AdoptionRecord { is_replicated: true, ..create("wiki", &[("a2", "wiki")]) };
        let of_a2 =
            vec![create("shop", &shared), create("blog", &shared), create("own", &[("a2", "own")]), stored];
        let mut by_node =
            BTreeMap::from([("a1".to_owned(), vec![create("shop", &shared)]), ("a2".to_owned(), of_a2)]);
        assert_eq!(remove_unproven(&mut by_node, &BTreeSet::from(["a1".to_owned()])), ["a2"]);
        assert_eq!(Vec::from_iter(by_node["a2"].iter().map(|record| record.name.as_str())), ["shop", "wiki"]);
    }

    /// Later clients undo an adoption with what the nodes have stored, so never change these bytes.
    #[test]
    fn an_intent_of_the_first_format_stays_readable() {
        let stored: &[u8] = b"\x0a\x07\x0a\x05store\x12\x0a\x0a\x02a1\x12\x04shop\
            \x1a\x05\x12\x03net\x22\x02a2*\x09shop.test\
            2\x0c\x0a\x02id\x12\x06digest";
        let Intent { spec, places, networks, proxy_nodes, hosts, images, .. } =
            Intent::decode(stored).unwrap();
        assert_eq!(spec.unwrap().name, "store");
        assert_eq!(places, [Place { node: "a1".to_owned(), name: "shop".to_owned() }]);
        assert_eq!(networks[0].name, "net");
        assert_eq!(proxy_nodes, ["a2"]);
        assert_eq!(hosts, ["shop.test"]);
        assert_eq!(images, [TakenImage { id: "id".to_owned(), digest: "digest".to_owned() }]);
    }
}
