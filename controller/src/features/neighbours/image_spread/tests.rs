//! Trees of layers, offers, and the rules for what a node may get.

use super::*;
use crate::base::test_commands::{apply_shop, create_task, execute};
use wharf_model::{
    Author, DesiredState, NodeDescription, NodeState, ServiceName, ServiceSpec, Slot, level::Level,
};
use wharf_proto::neighbours::is_valid_ticket;
use wharf_replicated::{
    access::{find_pinned_digest, may_get_image},
    command::Command,
    state::Reply,
};

const KEY: u64 = 7;
const TICKET_KEY: [u8; TICKET_KEY_LENGTH] = [1; TICKET_KEY_LENGTH];

struct TestCluster {
    state: State,
    spread: ImageSpread,
}

fn create_blob() -> ImageBlob {
    ImageBlob { image: "app:1".to_owned(), target: "t".to_owned(), digest: "layer".to_owned() }
}

fn get_layer() -> LayerKey {
    (KEY, create_blob().digest)
}

fn create_question() -> FindNeighbour {
    FindNeighbour { key: KEY, is_layer: true, ..FindNeighbour::default() }
}

fn ask_without_registry() -> FindNeighbour {
    FindNeighbour { lacks_registry: true, ..create_question() }
}

impl TestCluster {
    fn new() -> Self {
        let mut state = State::default();
        execute(&mut state, Command::RaiseLevel { to: Level::NEWEST });
        TestCluster { state, spread: ImageSpread::default() }
    }

    /// Adds a node. `router` is the address that NAT gives it, or empty.
    fn add_node(&mut self, address: &str, router: &str) -> NodeId {
        let description = NodeDescription {
            hostname: format!("n{}", self.spread.offers.len()),
            address: address.to_owned(),
            translated_address: router.to_owned(),
            ..NodeDescription::default()
        };
        let Reply::Node(node) = execute(&mut self.state, Command::RegisterNode { description }) else {
            panic!("no node")
        };
        self.offer(node, &[]);
        node
    }

    /// Adds nodes whose addresses begin with `prefix`.
    fn add_nodes(&mut self, prefix: &str, count: usize) -> Vec<NodeId> {
        (0..count).map(|n| self.add_node(&format!("{prefix}.{}.{}", n / 250, n % 250 + 1), "")).collect()
    }

    fn offer(&mut self, node: NodeId, keys: &[u64]) {
        let offer = OfferedImages { keys: keys.to_vec(), port: 7483, ticket_key: TICKET_KEY.to_vec().into() };
        self.spread.set_offer(SessionKey { node, number: 1 }, &offer);
    }

    fn ask_with(&mut self, node: NodeId, question: &FindNeighbour) -> FoundNeighbour {
        self.spread.choose_source(&self.state, node, &create_blob(), question, Duration::ZERO)
    }

    /// Returns the source of a node, or `None` for the registry.
    fn ask(&mut self, node: NodeId, failed: &[NodeId]) -> Option<NodeId> {
        let failed = failed.iter().map(NodeId::to_string).collect();
        self.ask_with(node, &FindNeighbour { failed, ..create_question() }).node.parse().ok()
    }

    /// Ends the pull of a node with the whole image.
    fn finish(&mut self, node: NodeId) {
        self.spread.complete_layer(node, &get_layer());
        self.spread.add_image(node, KEY);
        self.spread.leave_layer(node, &get_layer());
    }

    fn lose(&mut self, node: NodeId) {
        self.spread.leave_layer(node, &get_layer());
        self.spread.remove_offer(SessionKey { node, number: 1 });
    }

    fn get_tree(&self) -> &Tree {
        &self.spread.trees[&get_layer()]
    }

    /// Returns the number of nodes on the longest way of the layer. It is 1000 if they read in a circle.
    fn measure_depth(&self) -> usize {
        let tree = self.get_tree();
        tree.members.keys().map(|(_, node)| tree.list_upstream(*node).take(1000).count()).max().unwrap()
    }
}

#[test]
fn the_registry_sends_a_layer_once_however_many_nodes_start_together() {
    for (count, max_depth) in [(50, 6), (1000, 14)] {
        let mut cluster = TestCluster::new();
        let nodes = cluster.add_nodes("10.0", count);
        assert_eq!(nodes.iter().filter(|node| cluster.ask(**node, &[]).is_none()).count(), 1);
        assert_eq!(cluster.get_tree().readers.values().max(), Some(&READERS_PER_NODE));
        assert!(cluster.measure_depth() <= max_depth, "{count} nodes: {}", cluster.measure_depth());
        for node in &nodes {
            cluster.lose(*node);
        }
        cluster.spread.remove_old_trees(TREE_LIFETIME);
        assert!(cluster.spread.trees.is_empty() && cluster.spread.offers.is_empty());
    }
}

/// Nodes ask and finish in any order, and the first one is lost at any moment. In the second case, each is a
/// site of its own.
#[test]
fn the_registry_sends_a_layer_to_at_most_three_of_fifty_nodes() {
    for prefix in ["10.0", "203.0"] {
        let mut cluster = TestCluster::new();
        let nodes = cluster.add_nodes(prefix, 50);
        for seed in 0..20u64 {
            let mut random = seed;
            let mut choose = |limit: usize| {
                random =
                    random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (random >> 33) as usize % limit
            };
            cluster.spread = ImageSpread::default();
            for node in &nodes {
                cluster.offer(*node, &[]);
            }
            let mut sources: BTreeMap<NodeId, Option<NodeId>> = BTreeMap::new();
            let mut waiting = nodes.clone();
            let mut reads = 0;
            let mut first = None::<NodeId>;
            let loss = choose(50);
            while !waiting.is_empty() {
                let node = waiting.swap_remove(choose(waiting.len()));
                let mut askers = vec![(node, Vec::new())];
                if let Some(lost) = first
                    && waiting.len() == loss
                {
                    cluster.lose(lost);
                    sources.remove(&lost);
                    let orphans = sources.iter().filter(|(_, source)| **source == Some(lost));
                    askers.extend(orphans.map(|(orphan, _)| (*orphan, vec![lost])));
                    // The new node asks after the nodes that have noticed the loss.
                    askers.rotate_left(1);
                }
                first = first.or(Some(node));
                for (asker, failed) in askers {
                    let source = cluster.ask(asker, &failed);
                    reads += usize::from(source.is_none());
                    sources.insert(asker, source);
                }
                assert!(cluster.measure_depth() <= 50, "seed {seed}");
                // A node can finish once its source has.
                let is_ready =
                    |source: &Option<NodeId>| source.is_none_or(|source| !sources.contains_key(&source));
                let ready = sources.iter().find(|(_, source)| is_ready(source)).map(|(node, _)| *node);
                if let Some(node) = ready
                    && choose(3) == 0
                {
                    sources.remove(&node);
                    cluster.finish(node);
                }
            }
            assert!(reads <= 3, "{prefix}, seed {seed}: {reads}");
        }
    }
}

#[test]
fn a_node_never_reads_from_its_own_readers_or_through_a_failed_node() {
    let mut cluster = TestCluster::new();
    let nodes = cluster.add_nodes("10.0", 8);
    cluster.offer(nodes[0], &[KEY]);
    let sources: Vec<Option<NodeId>> = nodes[1..7].iter().map(|node| cluster.ask(*node, &[])).collect();
    assert_eq!(sources[..2], [Some(nodes[0]); 2]);
    assert_eq!(cluster.ask(nodes[1], &[nodes[0]]), None);
    let source = cluster.ask(nodes[2], &[nodes[0]]).unwrap();
    assert_eq!(cluster.get_tree().list_upstream(source).last(), Some(nodes[1]));
    assert_ne!(cluster.ask(nodes[7], &[]), Some(nodes[0]), "others avoid the node, too");
}

#[test]
fn nodes_behind_nat_serve_only_their_own_site() {
    let mut cluster = TestCluster::new();
    let [home, desk] = ["192.168.0.1", "192.168.0.2"].map(|address| cluster.add_node(address, "192.0.2.1"));
    let [office, shop] = ["192.0.2.2", "192.0.2.3"].map(|router| cluster.add_node("192.168.0.1", router));
    let cloud = cluster.add_node("192.0.2.4", "");
    assert_eq!([home, desk, cloud].map(|node| cluster.ask(node, &[])), [None, Some(home), None]);
    let found = cluster.ask_with(office, &create_question());
    assert_eq!((found.address.as_str(), found.is_complete), ("192.0.2.4:7483", false));
    assert!(is_valid_ticket(&TICKET_KEY, &office.to_string(), &create_blob(), &found.ticket));

    // Without the registry, the layer passes the leader.
    cluster.finish(home);
    for node in [desk, office, cloud] {
        cluster.lose(node);
    }
    let found = cluster.ask_with(shop, &ask_without_registry());
    assert_eq!((found.node, found.address), (home.to_string(), String::new()));
    let again = FindNeighbour { failed_relayed: vec![home.to_string()], ..ask_without_registry() };
    assert_eq!(cluster.ask_with(shop, &again), FoundNeighbour::default());
    assert!(cluster.get_tree().members.is_empty(), "nobody is sent to a node without a source");
    assert_eq!(cluster.ask(shop, &[]), None, "the leader carries nothing that the registry can send");
}

#[test]
fn only_a_trusted_node_vouches_for_an_image_without_the_registry() {
    let mut cluster = TestCluster::new();
    let nodes = cluster.add_nodes("10.0", 3);
    let set = [("wharf.trusted".to_owned(), "false".to_owned())].into();
    execute(&mut cluster.state, Command::SetNodeLabels { node: nodes[0], set, remove: Vec::new() });
    cluster.offer(nodes[0], &[KEY]);
    let ask = |cluster: &mut TestCluster, digest: &str| {
        let blob = ImageBlob { digest: digest.to_owned(), ..create_blob() };
        let question = FindNeighbour { is_layer: false, ..ask_without_registry() };
        cluster.spread.choose_source(&cluster.state, nodes[2], &blob, &question, Duration::ZERO).node
    };
    let target = create_blob().target;
    assert_eq!(ask(&mut cluster, &target), "");
    assert_eq!(ask(&mut cluster, "config"), nodes[0].to_string());
    cluster.offer(nodes[1], &[KEY]);
    assert_eq!(ask(&mut cluster, &target), nodes[1].to_string());
}

#[test]
fn an_offer_lasts_until_it_is_replaced_or_its_session_ends() {
    let mut cluster = TestCluster::new();
    let nodes = cluster.add_nodes("10.0", 2);
    let node = nodes[0];
    let reader = nodes[1];
    let manifest = FindNeighbour { is_layer: false, ..ask_without_registry() };
    let has_source = |cluster: &mut TestCluster| !cluster.ask_with(reader, &manifest).node.is_empty();
    cluster.offer(node, &[KEY + 1]);
    assert!(!has_source(&mut cluster), "that is another image, or another platform");
    cluster.offer(node, &[KEY]);
    assert!(has_source(&mut cluster) && cluster.spread.trees.is_empty());
    cluster.spread.remove_offer(SessionKey { node, number: 0 });
    assert!(has_source(&mut cluster), "the end of an earlier session changes nothing");
    cluster.lose(node);
    assert!(!has_source(&mut cluster) && cluster.spread.holders.is_empty());
}

#[test]
fn a_node_gets_only_the_images_of_its_tasks_and_tags_only_from_those_who_may_move_them() {
    let mut cluster = TestCluster::new();
    let nodes = cluster.add_nodes("10.0", 2);
    let node = nodes[0];
    let state = &mut cluster.state;
    execute(state, Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] });
    let create_spec = |image: &str, author: Option<Author>| {
        let author = author.unwrap_or_default();
        let mut spec = ServiceSpec { author, ..ServiceSpec::default() };
        spec.template.container.image = image.to_owned();
        spec
    };
    let user = Author::User(vec!["deploy:shop".parse().unwrap()]);
    execute(
        state,
        apply_shop([
            ("pinned", create_spec("r.test/app:1@sha256:a", None)),
            ("tagged", create_spec("r.test/app:1", None)),
            ("forged", create_spec("r.test/app:1@sha256:b", Some(user))),
            ("other", create_spec("r.test/app:2@sha256:c", None)),
        ]),
    );
    let [pinned, _] = ["pinned", "tagged"].map(|name| {
        let service = state.service_named(&ServiceName::new("shop", name)).unwrap().id;
        execute(state, create_task(service, Slot::Replica(1)));
        let task = state.tasks_of(service).next().unwrap().id;
        execute(state, Command::PlaceTasks { placements: vec![(task, node)] });
        task
    });
    assert!(may_get_image(state, node, "r.test/app:1@sha256:a", "sha256:a"));
    assert!(!may_get_image(state, node, "r.test/app:1@sha256:a", "sha256:c"));
    assert!(!may_get_image(state, node, "r.test/app:2@sha256:c", "sha256:c"));
    assert!(!may_get_image(state, nodes[1], "r.test/app:1@sha256:a", "sha256:a"));
    assert_eq!(find_pinned_digest(state, node, "r.test/app:1"), Some("sha256:a"));
    assert_eq!(find_pinned_digest(state, node, "r.test/app:2"), None);
    execute(state, Command::SetDesired { tasks: vec![(pinned, DesiredState::Shutdown)] });
    assert!(!may_get_image(state, node, "r.test/app:1@sha256:a", "sha256:a"));
}
