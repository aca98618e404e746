//! Stand-in for all registries: the images that a script has pushed, and what their programs do.

use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use wharf_controller::features::plans::ImageReader;
use wharf_proto::v1::{
    NodeImagesReply, NodeImagesRequest, node_images_reply::Reply, node_images_request::What,
};

/// One build of an image.
#[derive(Clone, Debug, clap::Args)]
pub struct Image {
    /// Name with the tag, as in Compose files.
    pub tag: String,
    /// Paths of its `VOLUME` instructions.
    #[arg(long = "volume")]
    pub volumes: Vec<String>,
    /// Code with which its program exits a second after each start.
    #[arg(long)]
    pub exit: Option<i32>,
    /// Text that its program cannot read. If its data has this text at a start, it exits with the code 1.
    #[arg(long)]
    pub rejects: Option<String>,
    /// Path at which its program writes with each start.
    #[arg(long)]
    pub writes: Option<String>,
    /// Time that its program needs to stop.
    #[arg(long, value_parser = wharf_units::parse_duration, default_value = "1s")]
    pub stop_time: Duration,
    /// Number of this build among those of its tag, from 1.
    #[arg(skip)]
    pub build: usize,
}

/// The builds of all images, oldest first. Its clones share them.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<Vec<Image>>>);

fn format_digest(index: usize) -> String {
    format!("sha256:{}", format!("{:02x}", index + 1).repeat(32))
}

impl Registry {
    /// Adds a build, to which its tag refers from now on.
    pub fn push(&self, image: Image) {
        let mut images = self.0.lock();
        let build = 1 + images.iter().filter(|earlier| earlier.tag == image.tag).count();
        images.push(Image { build, ..image });
    }

    /// Returns the digest and the build for a name with or without a digest.
    pub fn find(&self, name: &str) -> Option<(String, Image)> {
        let images = self.0.lock();
        let mut builds = images.iter().enumerate().map(|(index, image)| (format_digest(index), image));
        let found = builds.rfind(|(digest, image)| match name.split_once('@') {
            Some((_, wanted)) => digest == wanted,
            None => image.tag == name,
        });
        found.map(|(digest, image)| (digest, image.clone()))
    }

    /// Answers a client's question about an image, as a node does.
    pub fn answer(&self, request: &NodeImagesRequest) -> NodeImagesReply {
        let Some(What::Resolve(asked)) = &request.what else {
            panic!("the registry of scripts cannot answer {request:?}");
        };
        let found = self.find(&asked.name);
        let missing = found.is_none();
        let reply = match found {
            Some((digest, _)) => Reply::Resolved(digest),
            None => Reply::Error(format!("the registry has no image {}", asked.name)),
        };
        NodeImagesReply { missing, reply: Some(reply), ..NodeImagesReply::default() }
    }
}

#[tonic::async_trait]
impl ImageReader for Registry {
    async fn read_volumes(&self, image: &str) -> Option<Vec<String>> {
        self.find(image).map(|(_, image)| image.volumes)
    }
}
