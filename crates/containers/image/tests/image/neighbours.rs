//! Pulls from neighbours, which are other directories of images here. They can lie, break off, or lack the
//! image.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use wharf_image::registry::RegistryError;
use wharf_image::{
    BlobChunks, Digest, ImageName, ImageRecord, Images, Neighbour, NeighbourRequest, Neighbours, Platform,
    PullError, PullOptions, PullPolicy,
};

use crate::support::faults::Fault;
use crate::support::publish::{PublishedImage, publish_index};
use crate::support::{Archive, Registry, TestDirectory, TestImage, amd64, new_options, random_bytes};

#[derive(Clone, Copy)]
enum Conduct {
    Honest,
    /// Changes every byte.
    Lying,
    /// Sends only the first part of a blob.
    Lost,
    LyingAndLost,
    /// Never stops sending.
    Endless,
}

/// Neighbours that are tried in their order.
struct TestNeighbours {
    name: ImageName,
    nodes: Vec<(Images, Conduct)>,
    pinned: Option<Digest>,
    /// Offsets of the requests for layers.
    offsets: Mutex<Vec<u64>>,
    asked: Notify,
    /// Position of the neighbour that was last asked, and the target of that request.
    latest: Mutex<Option<(usize, Digest)>>,
}

impl Neighbours for TestNeighbours {
    fn find_pinned_digest(&self) -> BoxFuture<'_, Option<Digest>> {
        std::future::ready(self.pinned).boxed()
    }

    fn open<'a>(&'a self, request: &'a NeighbourRequest) -> BoxFuture<'a, Option<(Neighbour, BlobChunks)>> {
        self.offsets.lock().extend(request.is_layer.then_some(request.offset));
        *self.latest.lock() = Some((request.failed.len(), request.target));
        let found = self.nodes.get(request.failed.len()).map(|(images, conduct)| {
            let chunks = images.read_offered(&self.name, request.target, request.digest, request.offset);
            let chunks = chunks.unwrap_or_else(|| futures::stream::empty().boxed());
            let invert = |chunk: Bytes| chunk.iter().map(|byte| !byte).collect::<Bytes>();
            let chunks = match conduct {
                Conduct::Honest => chunks,
                Conduct::Lying => chunks.map_ok(invert).boxed(),
                Conduct::Lost => chunks.take(1).boxed(),
                Conduct::LyingAndLost => chunks.take(1).map_ok(invert).boxed(),
                Conduct::Endless => {
                    futures::stream::repeat_with(|| Ok(Bytes::from(vec![0; 100_001]))).boxed()
                }
            };
            (
                Neighbour {
                    id: String::new(),
                    name: format!("n{}", request.failed.len()),
                    is_relayed: false,
                },
                chunks,
            )
        });
        self.asked.notify_one();
        std::future::ready(found).boxed()
    }

    fn report_damage(&self, digest: Digest) -> BoxFuture<'_, ()> {
        let (position, target) = self.latest.lock().unwrap();
        async move { _ = self.nodes[position].0.remove_if_damaged(&self.name, target, digest).await.unwrap() }
            .boxed()
    }

    fn report_layer(&self, _: &Digest) {}

    fn report_image(&self, _: &ImageRecord) {}
}

struct Node {
    images: Images,
    _directory: TestDirectory,
}

impl Node {
    fn new() -> Self {
        let directory = TestDirectory::new();
        let mut options = new_options(&directory);
        options.registry.attempts = 1;
        Node { images: Images::open(options).unwrap(), _directory: directory }
    }

    async fn pull(&self, neighbours: &Arc<TestNeighbours>) -> Result<Arc<ImageRecord>, PullError> {
        self.pull_with(neighbours, &amd64(), PullPolicy::IfMissing).await
    }

    async fn pull_with(
        &self,
        neighbours: &Arc<TestNeighbours>,
        platform: &Platform,
        policy: PullPolicy,
    ) -> Result<Arc<ImageRecord>, PullError> {
        let shared: Arc<dyn Neighbours> = neighbours.clone();
        let options = PullOptions { policy, neighbours: Some(shared), ..PullOptions::default() };
        self.images.pull(&neighbours.name, platform, &options).await
    }
}

fn list_neighbours(name: &ImageName, nodes: &[(&Node, Conduct)]) -> Arc<TestNeighbours> {
    list_neighbours_with_pin(name, nodes, None)
}

fn list_neighbours_with_pin(
    name: &ImageName,
    nodes: &[(&Node, Conduct)],
    pinned: Option<Digest>,
) -> Arc<TestNeighbours> {
    let nodes = nodes.iter().map(|(node, conduct)| (node.images.clone(), *conduct)).collect();
    Arc::new(TestNeighbours {
        name: name.clone(),
        nodes,
        pinned,
        offsets: Mutex::default(),
        asked: Notify::new(),
        latest: Mutex::default(),
    })
}

fn publish(registry: &Registry, architecture: &'static str) -> PublishedImage {
    let layer = Archive::new().file(architecture, &random_bytes(1, 400_000));
    TestImage::new().architecture(architecture).layer(layer).publish(registry, "app", architecture)
}

fn count_downloads(registry: &Registry, layer: Digest) -> usize {
    registry.take_requests().iter().filter(|request| request.contains(&layer.to_string())).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_neighbours_are_replaced_by_others_and_at_last_by_the_registry() {
    use Conduct::{Endless, Honest, Lost, Lying, LyingAndLost};
    let registry = Registry::start().await;
    let holder = Node::new();
    let layer = publish(&registry, "amd64").layers[0];
    let name = registry.name("app:amd64");
    holder.pull(&list_neighbours(&name, &[])).await.unwrap();
    assert_eq!(count_downloads(&registry, layer), 1);
    let part = wharf_image::MAX_CHUNK_SIZE as u64;
    let cases: [(&[Conduct], &[u64], usize); 6] = [
        (&[Honest], &[0], 0),
        (&[Lost, Honest], &[0, part], 0),
        (&[Lying, Honest], &[0, 0], 0),
        // The honest node is not blamed for the bytes before its own.
        (&[LyingAndLost, Honest], &[0, part, 0], 0),
        (&[Lost], &[0, part], 1),
        (&[Endless], &[0, 400_004], 2),
    ];
    for (index, (conducts, offsets, downloads)) in cases.into_iter().enumerate() {
        let nodes: Vec<_> = conducts.iter().map(|conduct| (&holder, *conduct)).collect();
        let node = Node::new();
        let neighbours = list_neighbours(&name, &nodes);
        node.pull(&neighbours).await.unwrap();
        node.images.content().read(&layer, u64::MAX).unwrap();
        assert_eq!(*neighbours.offsets.lock(), offsets, "case {index}");
        assert_eq!(count_downloads(&registry, layer), downloads, "case {index}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_is_passed_on_while_it_arrives() {
    let registry = Registry::start().await;
    let first = Node::new();
    let second = Node::new();
    let layer = publish(&registry, "amd64").layers[0];
    let name = registry.name("app:amd64");
    let gate = Arc::new(Semaphore::new(0));
    registry.fault(layer, Fault::Hold(gate.clone()));
    let alone = list_neighbours(&name, &[]);
    let behind = list_neighbours(&name, &[(&first, Conduct::Honest)]);
    let follow = async {
        alone.asked.notified().await;
        let open_gate = async {
            behind.asked.notified().await;
            gate.add_permits(2);
        };
        tokio::join!(second.pull(&behind), open_gate).0
    };
    let (pulled, followed) = tokio::join!(first.pull(&alone), follow);
    assert_eq!(pulled.unwrap().manifest, followed.unwrap().manifest);
    assert_eq!(count_downloads(&registry, layer), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn neighbours_replace_a_registry_that_is_unreachable_or_lacks_a_pinned_image() {
    let registry = Registry::start().await;
    let holder = Node::new();
    let own = publish(&registry, "amd64");
    let foreign = publish(&registry, "riscv64");
    let index = publish_index(&registry, "app", "1", &[&own, &foreign]);
    let tag = registry.name("app:1");
    let pinned = tag.with_digest(index);
    holder.pull(&list_neighbours(&tag, &[])).await.unwrap();
    let nodes = [(&holder, Conduct::Lying), (&holder, Conduct::Endless), (&holder, Conduct::Honest)];

    registry.state.manifests.lock().clear();
    assert_eq!(Node::new().pull(&list_neighbours(&pinned, &nodes)).await.unwrap().target, index);
    let error = Node::new().pull(&list_neighbours_with_pin(&tag, &nodes, Some(index))).await.unwrap_err();
    assert!(matches!(error, PullError::Registry(RegistryError::NotFound { .. })), "{error}");

    let other_repository = registry.name("other").with_digest(index);
    registry.go_down();
    let image = Node::new().pull(&list_neighbours(&pinned, &nodes)).await.unwrap();
    assert_eq!((image.target, image.manifest.digest, image.is_offered), (index, own.manifest, true));
    let known_tag = list_neighbours_with_pin(&tag, &nodes, Some(index));
    assert_eq!(Node::new().pull(&known_tag).await.unwrap().target, index);
    for (neighbours, platform, policy) in [
        (known_tag, amd64(), PullPolicy::Always),
        (list_neighbours(&tag, &nodes), amd64(), PullPolicy::IfMissing),
        (list_neighbours(&other_repository, &nodes), amd64(), PullPolicy::IfMissing),
        (list_neighbours(&pinned, &nodes), Platform::linux("riscv64"), PullPolicy::IfMissing),
    ] {
        let error = Node::new().pull_with(&neighbours, &platform, policy).await.unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("is unreachable"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_blob_is_deleted_after_a_complaint_and_the_error_names_its_neighbour() {
    let registry = Registry::start().await;
    let holder = Node::new();
    let published = publish(&registry, "amd64");
    let name = registry.name("app:amd64").with_digest(published.manifest);
    let layer = published.layers[0];
    holder.pull(&list_neighbours(&name, &[])).await.unwrap();
    registry.go_down();
    Node::new().pull(&list_neighbours(&name, &[(&holder, Conduct::Lying)])).await.unwrap_err();
    assert!(!holder.images.remove_if_damaged(&name, published.manifest, layer).await.unwrap());
    assert!(holder.images.content().contains(&published.manifest), "a complaint alone deletes nothing");

    let path = holder.images.content().path(&layer);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[1000] ^= 1;
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, bytes).unwrap();
    let error = Node::new().pull(&list_neighbours(&name, &[(&holder, Conduct::Honest)])).await.unwrap_err();
    assert!(
        error.to_string().contains("neighbour n0 has not delivered it either: digest mismatch"),
        "{error}"
    );
    assert!(holder.images.read_offered(&name, published.manifest, layer, 0).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn another_registry_gets_an_image_with_its_digest_and_keeps_its_own_tags() {
    let (lost, new, holder) = (Registry::start().await, Registry::start().await, Node::new());
    let index = publish_index(&lost, "app", "1", &[&publish(&lost, "amd64")]);
    let name = lost.name("app:1").with_digest(index);
    holder.images.refill(&name, &new.name("app:1")).await.unwrap_err();
    holder.pull(&list_neighbours(&name, &[])).await.unwrap();
    let newer = publish(&new, "riscv64");
    for (tag, expected) in [("app:1", index), ("app:riscv64", newer.manifest)] {
        holder.images.refill(&name, &new.name(tag)).await.unwrap();
        assert_eq!(holder.images.registry().resolve_digest(&new.name(tag), None).await.unwrap(), expected);
    }
    assert_eq!(Node::new().pull(&list_neighbours(&new.name("app:1"), &[])).await.unwrap().target, index);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_parts_of_offered_images_are_passed_on_and_their_removal_ends_no_transfer() {
    let registry = Registry::start().await;
    let node = Node::new();
    let published = publish(&registry, "amd64");
    let images = &node.images;
    let name = registry.name("app:amd64");
    let target = published.manifest;
    let layer = published.layers[0];
    let image = images.pull(&name, &amd64(), &PullOptions::default()).await.unwrap();
    assert!(images.read_offered(&name, target, layer, 0).is_none(), "a user of the machine has pulled it");
    images.offer(image).await.unwrap();
    let unrelated = images.content().insert(b"secret").unwrap();
    assert!(images.read_offered(&name, target, unrelated, 0).is_none());
    assert!(images.read_offered(&name, layer, layer, 0).is_none());
    assert!(images.read_offered(&registry.name("other"), target, layer, 0).is_none());

    let chunks = images.read_offered(&name, target, layer, 0).unwrap();
    let records = images.watch_records();
    images.prune(true, std::time::Duration::ZERO).await.unwrap();
    assert!(!images.content().contains(&layer) && records.has_changed().unwrap());
    let chunks: Vec<Bytes> = chunks.try_collect().await.unwrap();
    layer.check(&chunks.concat()).unwrap();
    assert!(images.read_offered(&name, target, layer, 0).is_none());
}
