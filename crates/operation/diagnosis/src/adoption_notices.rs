//! Notices for admins about the adoptions from Docker that have no end yet, and other users of their data.

use std::collections::{BTreeMap, BTreeSet};

use wharf_model::AdoptionStage;
use wharf_problems::advise;
use wharf_proto::{
    adoption::{KEPT_FILES_TOPIC, VISITS_TOPIC},
    v1::Notice,
};
use wharf_replicated::state::State;

/// Returns one notice for the projects of each node that are at the same stage of their adoption.
/// `stack` limits them to one project, unless it is empty.
pub(crate) fn list_adoption_notices(state: &State, stack: &str) -> Vec<Notice> {
    let mut groups: BTreeMap<(String, AdoptionStage), BTreeSet<&str>> = BTreeMap::new();
    for adoption in state.adoptions().filter(|adoption| stack.is_empty() || adoption.project == stack) {
        let key = (state.node_name(adoption.node), adoption.stage);
        groups.entry(key).or_default().insert(&adoption.project);
    }
    let mut notices = Vec::new();
    for ((node, stage), projects) in groups {
        let projects = Vec::from_iter(projects);
        let names = projects.join(", ");
        let offer = |text: &str, words: &[&str]| advise(text, &[words, projects.as_slice()].concat());
        let (text, way_on) = if stage == AdoptionStage::Adopted {
            (
                format!("Docker on {node} still has the stopped containers and the old data of {names}"),
                offer("To remove them, and the way back:", &["adopt", "--finish"]),
            )
        } else {
            let place = if stage == AdoptionStage::Copying {
                "Docker's containers are untouched"
            } else {
                "Docker's containers are stopped or stopping, so the sites may be down"
            };
            (
                format!("wharf adopt has not completed its work with {names} on {node}: {place}"),
                offer("If it was interrupted, continue with:", &["adopt", "--node", node.as_str()]),
            )
        };
        notices.push(Notice {
            kind: "adoption-open".to_owned(),
            stack: stack.to_owned(),
            text,
            remedies: vec![way_on, offer("To go back to Docker:", &["adopt", "--undo"])],
            ..Notice::default()
        });
    }
    if stack.is_empty() {
        notices.extend(state.nodes().filter_map(|node| {
            let text =
                format!("in Docker on {}, {}", node.name, node.description.limitations.get(VISITS_TOPIC)?);
            Some(Notice { kind: "adopted-data-used".to_owned(), text, ..Notice::default() })
        }));
        notices.extend(state.nodes().filter_map(|node| {
            let text = format!("on {}, {}", node.name, node.description.limitations.get(KEPT_FILES_TOPIC)?);
            Some(Notice { kind: "adopted-files-kept".to_owned(), text, ..Notice::default() })
        }));
    }
    notices
}
