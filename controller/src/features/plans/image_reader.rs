//! Reads the facts about images that a plan needs, such as the paths that only an image declares (`VOLUME`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{FutureExt, StreamExt, stream};

use crate::{
    access::Call,
    base::shared_limit::Holder,
    core::Core,
    features::registry_lookup::{ask_node, choose_nodes},
    leader::dispatcher::require_sessions,
};
use wharf_model::image_registry;
use wharf_proto::v1::{DeclaredVolumes, ResolveImage, node_images_reply::Reply, node_images_request::What};
use wharf_replicated::access::{Rights, check_registry_call};

/// Longest wait for the registries. A plan does not fail for lack of their answers.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Largest number of images that one plan reads at the same time.
const MAX_READS: usize = 8;

/// Source of the facts about images that a plan needs.
#[tonic::async_trait]
pub trait ImageReader: Sync {
    /// Returns the paths of an image's `VOLUME` instructions, or `None` if the image cannot be read.
    async fn read_volumes(&self, image: &str) -> Option<Vec<String>>;

    /// Returns the version label and the date of an image, if it names one of them, and can be read.
    async fn read_build(&self, _image: &str) -> Option<String> {
        None
    }

    /// Returns the version that an image names, which may be empty, or `None` if it cannot be read.
    async fn read_version(&self, _image: &str) -> Option<String> {
        None
    }
}

/// Reads images through a trusted node. Only the leader can do that.
pub(crate) struct NodeImages<'a> {
    core: &'a Core,
    rights: &'a Rights,
    /// Client whose share of the node's streams is used; `None` for the leader's own changes.
    holder: Option<Holder>,
}

impl<'a> NodeImages<'a> {
    pub(crate) fn for_call(call: &'a Call) -> Self {
        NodeImages { core: call, rights: call.rights(), holder: Some(call.to_holder()) }
    }

    pub(crate) fn for_leader(core: &'a Core, rights: &'a Rights) -> Self {
        NodeImages { core, rights, holder: None }
    }
}

#[tonic::async_trait]
impl ImageReader for NodeImages<'_> {
    async fn read_volumes(&self, image: &str) -> Option<Vec<String>> {
        Some(self.ask(image).await?.paths)
    }

    async fn read_build(&self, image: &str) -> Option<String> {
        let declared = self.ask(image).await?;
        wharf_client::release_changes::describe_build(&declared.version, declared.built)
    }

    async fn read_version(&self, image: &str) -> Option<String> {
        Some(self.ask(image).await?.version)
    }
}

impl NodeImages<'_> {
    async fn ask(&self, image: &str) -> Option<DeclaredVolumes> {
        let sessions = require_sessions(self.core).ok()?;
        let node = {
            let state = self.core.published.state();
            // A plan must not let a user reach more through a node than `NodeImages` of the API does.
            check_registry_call(&state, self.rights, image_registry(image)).ok()?;
            choose_nodes(&state, /* service */ None).into_iter().find(|node| sessions.is_responding(*node))?
        };
        let _place =
            self.holder.as_ref().map(|holder| sessions.reserve_stream(node, holder)).transpose().ok()?;
        let answer = ask_node(&sessions, node, What::Volumes(ResolveImage { name: image.to_owned() })).await;
        let Some(Reply::Volumes(declared)) = answer.ok()?.reply else { return None };
        Some(declared)
    }
}

/// Returns the declared paths of the images that can be read in time.
pub(super) async fn read_all(
    reader: &dyn ImageReader,
    images: BTreeSet<String>,
) -> BTreeMap<String, Vec<String>> {
    let mut reads = Vec::new();
    for image in images {
        reads.push(read_one(reader, image).boxed());
    }
    let answers = stream::iter(reads).buffer_unordered(MAX_READS).take_until(tokio::time::sleep(TIMEOUT));
    answers.collect::<Vec<_>>().await.into_iter().flatten().collect()
}

async fn read_one(reader: &dyn ImageReader, image: String) -> Option<(String, Vec<String>)> {
    let paths = reader.read_volumes(&image).await?;
    Some((image, paths))
}
