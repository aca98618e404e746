//! Shared code of the tests.

pub(crate) mod archive;
pub(crate) mod directory;
pub(crate) mod publish;
#[allow(dead_code, reason = "the tests of builds and of the cache use other parts of it")]
pub(crate) mod registry;

use wharf_image::registry::RegistryClient;
use wharf_image::storage::content::ContentStore;
use wharf_image::{
    ImageName, Images, ImagesOptions, Platform, PullOptions, PullPolicy, RegistryImage, RegistryOptions,
    Transfer,
};

pub(crate) use archive::Archive;
pub(crate) use directory::TestDirectory;
pub(crate) use publish::TestImage;
pub(crate) use registry::{Registry, faults};

/// Opens a directory of images, with few retries.
pub(crate) fn open_images(directory: &TestDirectory) -> Images {
    Images::open(new_options(directory)).unwrap()
}

pub(crate) fn new_options(directory: &TestDirectory) -> ImagesOptions {
    let mut options = ImagesOptions::for_agent(directory.path());
    options.registry.attempts = 3;
    options
}

pub(crate) fn amd64() -> Platform {
    Platform::linux("amd64")
}

pub(crate) fn policy(policy: PullPolicy) -> PullOptions {
    PullOptions { policy, ..PullOptions::default() }
}

/// Returns a registry client with the default options.
pub(crate) fn new_client() -> RegistryClient {
    RegistryClient::new(RegistryOptions::default())
}

/// Returns a transfer between registries that stores temporary data in `content`.
pub(crate) fn new_transfer(content: &ContentStore) -> Transfer {
    Transfer::new(new_client(), content.clone(), None)
}

/// Returns an image in a registry that needs no credentials.
pub(crate) fn registry_image(name: &ImageName) -> RegistryImage<'_> {
    RegistryImage { name, credentials: None }
}

/// Returns data that cannot be compressed. The same seed gives the same data.
pub(crate) fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(seed);
    std::iter::repeat_with(|| random.u8(..)).take(length).collect()
}
