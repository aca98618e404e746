//! Reads the manifest and the configuration of an image in a registry, without downloading its layers.

use std::collections::BTreeMap;

use crate::distribution::transfer::RawManifest;
use crate::formats::config::ConfigFile;
use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, Document, ImageSearch, Manifest, ManifestError};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::registry::{Credentials, FetchedManifest, PullSource, RegistryClient, RegistryError};

/// Image in a registry.
#[derive(Debug, Clone)]
pub struct ImageDetails {
    /// Descriptor that the name refers to: an index or a manifest.
    pub target: Descriptor,
    /// Platforms in the index and in its nested indexes. Empty if there is no index.
    pub platforms: Vec<Platform>,
    /// Descriptor of the manifest.
    pub descriptor: Descriptor,
    /// Manifest for the platform.
    pub manifest: Box<Manifest>,
    /// Image configuration.
    pub config: ConfigFile,
}

/// Image that one platform would run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageVariant {
    /// Digest of its configuration.
    pub id: Digest,
    /// False if it is for another architecture that the platform can run, such as 386.
    pub is_native: bool,
    /// Time of its build, in milliseconds since 1970.
    pub created: Option<u64>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its variables, as `NAME=VALUE`.
    pub environment: Vec<String>,
    /// Paths that it declares as volumes.
    pub volumes: Vec<String>,
}

impl RegistryClient {
    /// Describes the image that `platform` would run, starting from the manifest or index `top`. Returns
    /// `None` if there is no such image.
    pub(super) async fn describe_variant(
        &self,
        PullSource { name, credentials }: &PullSource,
        top: FetchedManifest,
        platform: &Platform,
    ) -> Result<Option<ImageVariant>, RegistryError> {
        let mut search = ImageSearch::new(platform);
        let found = self.find_image(name, top, &mut search, credentials.as_ref()).await?;
        let Some((_, manifest)) = found else { return Ok(None) };
        let bytes = self.fetch_small_blob(name, &manifest.config, credentials.as_ref()).await?;
        let config = ConfigFile::parse(&bytes).map_err(|error| RegistryError::BadManifest {
            name: name.familiar(),
            cause: ManifestError::Malformed(error.to_string()),
        })?;
        // Some old tools name no architecture. Such an image is assumed to fit.
        let configured = config.platform().unwrap_or_else(|| platform.clone());
        let Some(image_platform) = platform.accept(&configured, search.listed_platform()) else {
            return Ok(None);
        };
        let created = config.created.and_then(|text| text.parse::<jiff::Timestamp>().ok());
        Ok(Some(ImageVariant {
            id: manifest.config.digest,
            is_native: image_platform.architecture == platform.architecture,
            created: created.and_then(|time| time.as_millisecond().try_into().ok()),
            labels: config.config.labels,
            environment: config.config.env,
            volumes: config.config.volumes,
        }))
    }

    /// Returns the manifest and the configuration of an image for one platform.
    pub async fn inspect(
        &self,
        name: &ImageName,
        platform: &Platform,
        credentials: Option<&Credentials>,
    ) -> Result<ImageDetails, RegistryError> {
        let manifest_error = |cause| RegistryError::BadManifest { name: name.familiar(), cause };
        let top = self.fetch_manifest(name, credentials).await?;
        let target = top.descriptor.clone();
        let mut search = ImageSearch::new(platform);
        let found = self.find_image(name, top, &mut search, credentials).await?;
        let platforms = search.available_platforms();
        let Some((RawManifest { descriptor, .. }, manifest)) = found else {
            let platforms: Vec<String> = platforms.iter().map(ToString::to_string).collect();
            let (wanted, available) = (platform.to_string(), platforms.join(", "));
            return Err(RegistryError::MissingPlatform { name: name.familiar(), wanted, available });
        };
        let bytes = self.fetch_small_blob(name, &manifest.config, credentials).await?;
        let config =
            ConfigFile::parse(&bytes).map_err(|e| manifest_error(ManifestError::Malformed(e.to_string())))?;
        Ok(ImageDetails { target, platforms, descriptor, manifest, config })
    }

    /// Returns the image for the platform of `search`: `fetched` itself, or an entry of its index or of an
    /// index in it.
    pub(crate) async fn find_image(
        &self,
        name: &ImageName,
        mut fetched: FetchedManifest,
        search: &mut ImageSearch<'_>,
        credentials: Option<&Credentials>,
    ) -> Result<Option<(RawManifest, Box<Manifest>)>, RegistryError> {
        loop {
            let FetchedManifest { descriptor, bytes, document } = fetched;
            match document {
                Document::Manifest(manifest) => {
                    return Ok(Some((RawManifest { descriptor, bytes }, manifest)));
                }
                Document::Index(index) => search.add_index(&index),
            }
            let Some(entry) = search.next_entry() else { return Ok(None) };
            fetched = self.fetch_manifest(&name.with_digest(entry.digest), credentials).await?;
        }
    }
}
