//! Chooses the node for an interaction that needs no task: it builds an image, works on images, or describes
//! the node.

use std::hash::{DefaultHasher, Hash, Hasher};

use tonic::Status;

use super::target::InteractionTarget;
use wharf_model::{Node, NodeState, strip_digest};
use wharf_proto::missing_error;
use wharf_proto::v1::{Interaction, image_action, interaction::What};
use wharf_replicated::{state::State, trust::choose_trusted_nodes};

/// Returns the node that the interaction names. If it names none, selects a trusted node with one of the
/// platforms that the built image is for, or else any trusted node, which may have an emulator.
///
/// All tags of a repository are built on the same node while it is available, because that node has the
/// layers of earlier builds. Controllers that were built with different versions of Rust may select different
/// nodes, because [`DefaultHasher`] depends on the version.
pub(super) fn choose_node(state: &State, interaction: &Interaction) -> Result<InteractionTarget, Status> {
    let name = &interaction.target;
    let node = if name.is_empty() {
        let BuiltImage { repository, platforms } = find_built_image(interaction);
        // The node with the highest pair (has the platform, weight) comes first. `None` excludes a node.
        let rate = |node: &Node| {
            node.is_schedulable().then(|| (has_platform(node, platforms), calculate_weight(node, repository)))
        };
        choose_trusted_nodes(state, rate).first().copied().ok_or_else(|| {
            Status::failed_precondition(if state.nodes().any(|node| node.is_schedulable()) {
                "no trusted node is ready and active; to trust a node, run: wharf node label NODE wharf.trusted=true"
            } else {
                "no node is ready and active; to see the states of the nodes, run: wharf get nodes"
            })
        })?
    } else {
        // Users may name a drained node, and one with another platform, which may have an emulator.
        let node = state.find_node(name);
        let node = node.ok_or_else(|| missing_error("node", name))?;
        if node.status.state != NodeState::Ready {
            return Err(Status::failed_precondition(format!(
                "node {name} is not ready; to see why, run: wharf describe node {name}"
            )));
        }
        // Other nodes would run what this one pushes.
        let pushes = matches!(&interaction.what, Some(What::Build(build)) if !build.name.is_empty());
        if pushes && !state.is_trusted(node) {
            return Err(Status::failed_precondition(if state.nodes().any(|node| state.is_trusted(node)) {
                format!(
                    "node {name} is not trusted, so it builds no image for the cluster; name another node, or leave out --node"
                )
            } else {
                "no node is trusted, so none builds an image for the cluster; to trust one, run: wharf node label NODE wharf.trusted=true".to_owned()
            }));
        }
        &**node
    };
    Ok(InteractionTarget { task: None, node: node.id, node_name: node.name.clone() })
}

/// Image that an interaction builds. All fields are empty if it builds none.
#[derive(Default)]
struct BuiltImage<'a> {
    /// Name without the tag.
    repository: &'a str,
    /// Platforms that the image is for, separated by commas.
    platforms: &'a str,
}

fn find_built_image(interaction: &Interaction) -> BuiltImage<'_> {
    let (name, platforms) = match &interaction.what {
        Some(What::Build(build)) => (build.name.as_str(), build.platform.as_str()),
        Some(What::Image(action)) => match &action.what {
            Some(image_action::What::Build(build)) => {
                (build.names.first().map_or("", String::as_str), build.platform.as_str())
            }
            _ => return BuiltImage::default(),
        },
        _ => return BuiltImage::default(),
    };
    BuiltImage { repository: trim_tag(name), platforms }
}

/// Returns whether a node has one of the platforms, which are separated by commas. Variants of architectures
/// are ignored, such as `v8` in `linux/arm64/v8`.
fn has_platform(node: &Node, platforms: &str) -> bool {
    let node_platform = &node.description.platform;
    platforms.is_empty()
        || platforms.split(',').any(|platform| {
            let mut parts = platform.split('/');
            parts.next() == Some(node_platform.os.as_str())
                && parts.next() == Some(node_platform.architecture.as_str())
        })
}

/// Returns an image's name without its tag and digest.
fn trim_tag(image: &str) -> &str {
    let name = strip_digest(image);
    match name.rsplit_once(':') {
        // A colon before a slash separates the port of a registry.
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

/// Returns the weight of a node for rendezvous hashing: the node with the highest weight is selected. When a
/// node joins or leaves, only the repositories for which this node is selected are affected.
fn calculate_weight(node: &Node, repository: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (node.id.0, repository).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{
        NodeDescription, Platform,
        ids::{NodeId, Timestamp},
    };
    use wharf_proto::v1::Build;
    use wharf_replicated::{
        command::{Command, Envelope},
        state::Reply,
    };

    /// Returns the node that builds this image.
    fn choose_build_node(state: &State, name: &str, platform: &str) -> InteractionTarget {
        let build = Build { name: name.to_owned(), platform: platform.to_owned(), ..Build::default() };
        let interaction = Interaction { what: Some(What::Build(build)), ..Interaction::default() };
        choose_node(state, &interaction).unwrap()
    }

    /// Creates a cluster with one node of each architecture in the list.
    fn create_cluster(architectures: &[&str]) -> State {
        let mut state = State::default();
        for (number, architecture) in architectures.iter().enumerate() {
            let platform = Platform { os: "linux".to_owned(), architecture: (*architecture).to_owned() };
            let hostname = format!("node-{number}");
            let description = NodeDescription { hostname, platform, ..NodeDescription::default() };
            let mut run = |command| {
                state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0
            };
            let Ok(Reply::Node(id)) = run(Command::RegisterNode { description }) else {
                panic!("the node cannot join")
            };
            run(Command::SetNodeStates { nodes: vec![(id, NodeState::Ready, String::new())] }).unwrap();
        }
        state
    }

    #[test]
    fn nodes_with_a_platform_of_the_image_are_preferred() {
        let state = create_cluster(&["amd64", "arm64", "amd64"]);
        let node = |platform: &str, name: &str| choose_build_node(&state, name, platform).node_name;
        for name in ["a", "b", "c", "d", "e"] {
            assert_eq!(node("linux/arm64", name), "node-1");
            assert_eq!(node("linux/riscv64,linux/arm64/v8", name), "node-1");
            assert_ne!(node("linux/amd64", name), "node-1");
            // Each node may have an emulator, and reports an error otherwise.
            node("linux/riscv64", name);
        }
    }

    #[test]
    fn an_untrusted_node_builds_no_image_even_if_it_is_named() {
        let mut state = create_cluster(&["amd64"; 2]);
        let build = Build { name: "app".to_owned(), ..Build::default() };
        let target = "node-0".to_owned();
        let interaction = Interaction { target, what: Some(What::Build(build)) };
        let node = choose_node(&state, &interaction).unwrap().node;
        let set = [("wharf.trusted".to_owned(), "false".to_owned())].into();
        let raise = Command::RaiseLevel { to: wharf_model::level::Level::NEWEST };
        for command in [raise, Command::SetNodeLabels { node, set, remove: Vec::new() }] {
            state.execute(&Envelope { at: Timestamp(2), request: None, command, audit: None }).0.unwrap();
        }
        let refusal = choose_node(&state, &interaction).err().unwrap();
        assert!(refusal.message().contains("node-0 is not trusted"), "{refusal}");
    }

    #[test]
    fn every_tag_of_a_repository_is_built_on_the_same_node() {
        let state = create_cluster(&["amd64"; 20]);
        let node = |name: &str| -> NodeId { choose_build_node(&state, name, "").node };
        let mut chosen = std::collections::BTreeSet::new();
        for repository in ["app", "r.io:5000/shop/web", "r.io/shop/api", "localhost:5000/a"] {
            let first = node(repository);
            chosen.insert(first);
            for tag in [":1", ":2.0-rc1", "@sha256:ab", ":3@sha256:ab"] {
                assert_eq!(node(&format!("{repository}{tag}")), first, "{repository}{tag}");
            }
        }
        assert!(chosen.len() > 1, "not everything is built on one node: {chosen:?}");
    }
}
