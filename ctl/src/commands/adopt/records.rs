//! The records that nodes keep of adoptions. A node has one for each project of which it has containers or
//! data. The client stores its [`Intent`] in each, so that any client can continue or undo the adoption.

use super::steps;
use crate::{
    client::Client,
    failure::{Failure, Result, UNREACHABLE},
};
use futures::future::join_all;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use wharf_cluster::model::NodeState;
use wharf_proto::v1::{
    AdoptedProjects, AdoptionPhase, AdoptionRecord, CreateNetworkRequest, Node, StackSpec,
    adoption_reply::Reply, adoption_request::Step,
};
use wharf_units::text::escape_value;

/// Content of a record's field `plan`. Later clients read it, so the numbers of its fields never change.
/// All fields but `spec` are about the whole group, and are equal in its records.
#[derive(Clone, Message)]
pub(super) struct Intent {
    /// Stack of the record's project, with pinned images and the contents of its files.
    #[prost(message, optional, tag = "1")]
    pub(super) spec: Option<StackSpec>,
    /// All records of the group, in the order in which their stacks are applied.
    #[prost(message, repeated, tag = "2")]
    pub(super) places: Vec<Place>,
    /// External networks that the cluster did not have.
    #[prost(message, repeated, tag = "3")]
    pub(super) networks: Vec<CreateNetworkRequest>,
    /// Nodes on which Wharf's proxy replaces one in Docker.
    #[prost(string, repeated, tag = "4")]
    pub(super) proxy_nodes: Vec<String>,
    /// Host names that the replaced proxies have served.
    #[prost(string, repeated, tag = "5")]
    pub(super) hosts: Vec<String>,
    /// Images of the stacks.
    #[prost(message, repeated, tag = "6")]
    pub(super) images: Vec<TakenImage>,
}

/// Docker's id of an image, and its digest in the registry. Neither can be derived from the other.
#[derive(Clone, PartialEq, Message)]
pub(super) struct TakenImage {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(string, tag = "2")]
    pub(super) digest: String,
}

/// Node and name of a record.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Place {
    #[prost(string, tag = "1")]
    pub(super) node: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
}

/// Record of one project on one node.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) node: String,
    pub(super) record: AdoptionRecord,
    /// Decoded `spec` of its intent.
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

    /// Returns this adoption as its nodes have it now.
    pub(super) async fn read_again(&self, client: &Client) -> Result<Adoption> {
        let mut records = BTreeMap::new();
        for node in BTreeSet::from_iter(self.parts.iter().map(|part| part.node.as_str())) {
            records.insert(node, list_on_node(client, node).await?);
        }
        let refresh = |part: &Part| {
            let listed = records.get(part.node.as_str())?;
            let record = listed.iter().find(|record| record.name == part.record.name)?;
            Some(Part { node: part.node.clone(), record: record.clone(), spec: part.spec.clone() })
        };
        let parts = self.parts.iter().filter_map(refresh).collect();
        Ok(Adoption { parts, intent: self.intent.clone(), silent_nodes: self.silent_nodes.clone() })
    }
}

async fn list_on_node(client: &Client, node: &str) -> Result<Vec<AdoptionRecord>> {
    let mut records = Vec::new();
    for reply in steps::run(client, node, Step::List(AdoptedProjects::default())).await? {
        if let Reply::Record(listed) = reply {
            records.extend(listed.records);
        }
    }
    Ok(records)
}

/// Returns all adoptions, and the names of the nodes that have answered. A node that cannot take part, such
/// as one with an older agent, only causes a warning, unless it is `needed` or no other answers.
pub(super) async fn list(
    client: &Client,
    nodes: &[Node],
    needed: Option<&str>,
) -> Result<(Vec<Adoption>, BTreeSet<String>)> {
    let (ready, others): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().partition(|node| node.state() == Some(NodeState::Ready));
    let answers = join_all(ready.iter().map(|node| list_on_node(client, &node.name))).await;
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
    let answering = by_node.keys().cloned().collect();
    Ok((assemble(by_node)?, answering))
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
            let part = Part { node: node.clone(), record, spec: intent.spec.take() };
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
    }

    /// Later clients undo an adoption with what the nodes have stored, so never change these bytes.
    #[test]
    fn an_intent_of_the_first_format_stays_readable() {
        let stored: &[u8] = b"\x0a\x07\x0a\x05store\x12\x0a\x0a\x02a1\x12\x04shop\
            \x1a\x05\x12\x03net\x22\x02a2*\x09shop.test\
            2\x0c\x0a\x02id\x12\x06digest";
        let Intent { spec, places, networks, proxy_nodes, hosts, images } = Intent::decode(stored).unwrap();
        assert_eq!(spec.unwrap().name, "store");
        assert_eq!(places, [Place { node: "a1".to_owned(), name: "shop".to_owned() }]);
        assert_eq!(networks[0].name, "net");
        assert_eq!(proxy_nodes, ["a2"]);
        assert_eq!(hosts, ["shop.test"]);
        assert_eq!(images, [TakenImage { id: "id".to_owned(), digest: "digest".to_owned() }]);
    }
}
