//! Stores layers and images that are created on this machine, instead of being pulled.
//!
//! A layer has three digests, as in the OCI image specification: the digest of its compressed blob, the *diff
//! ID* of its uncompressed tar, and the *chain ID*, which also covers all layers below it. Unpacked layers
//! are stored by chain ID. `SharedStores` holds the stores of this machine.

use std::path::Path;

use crate::filesystem::fs_error::Context;
use crate::formats::config::{ConfigFile, next_chain_id};
use crate::formats::digest::{Digest, Hasher, Hashing};
use crate::formats::gzip::GzipWriter;
use crate::formats::manifest::{Descriptor, Manifest, media_type};
use crate::formats::reference::ImageName;
use crate::images::SharedStores;
use crate::rootfs::layers::{CreatedLayer, LayerError};
use crate::storage::content::BlobWriter;
use crate::storage::store::ImageRecord;

/// Writer for the tar stream of a layer. It hashes the stream (the diff ID), compresses it, and writes it to
/// a blob, which hashes the compressed bytes.
pub(crate) type LayerWriter = Hashing<GzipWriter<BlobWriter>>;

/// Creates a layer writer.
pub(crate) fn create_layer_writer(inner: &SharedStores) -> Result<LayerWriter, LayerError> {
    start_layer(inner, inner.content.writer(Hasher::sha256())?)
}

/// Creates a layer writer for an empty blob.
pub(crate) fn start_layer(inner: &SharedStores, writer: BlobWriter) -> Result<LayerWriter, LayerError> {
    let gzip = GzipWriter::start(writer).context("write to", inner.content.root())?;
    Ok(Hashing::new(gzip, Hasher::sha256()))
}

/// Finishes a layer and stores its blob. `below` holds the chain IDs of the layers below it, lowest first.
/// Calls `pin` with the digests that garbage collection must keep. Returns the layer and its chain ID.
pub(crate) fn store_layer(
    layer: LayerWriter,
    below: &[Digest],
    pin: impl FnOnce([Digest; 2]),
) -> Result<(CreatedLayer, Digest), LayerError> {
    let (gzip, diff_id, _) = layer.finish();
    let writer = gzip.finish().context("write to", Path::new("the content store"))?;
    let chain_id = next_chain_id(below, diff_id);
    // The content is pinned before it becomes visible, because garbage collection may run at any time.
    pin([writer.digest(), chain_id]);
    // There is no expected digest or size to verify.
    let (digest, size) = writer.commit(/* expected */ None, /* size */ None)?;
    let blob = Descriptor::new(media_type::OCI_LAYER_GZIP, digest, size);
    Ok((CreatedLayer { blob, diff_id }, chain_id))
}

/// Stores the configuration and the manifest of an image with local layers. `config.rootfs` lists the layers.
/// Calls `pin` with the digests that garbage collection must keep. Returns the image's record, which is not
/// stored yet.
pub(crate) fn store_image_documents(
    inner: &SharedStores,
    config: ConfigFile,
    layers: Vec<Descriptor>,
    name: ImageName,
    pin: impl FnOnce([Digest; 2]),
) -> Result<ImageRecord, LayerError> {
    let config_bytes = encode_json(&config)?;
    let config_digest = Digest::of(&config_bytes);
    let config_descriptor = Descriptor::new(media_type::OCI_CONFIG, config_digest, config_bytes.len() as u64);
    let manifest = Manifest::new(config_descriptor, layers);
    let manifest_bytes = encode_json(&manifest)?;
    let manifest_digest = Digest::of(&manifest_bytes);
    pin([config_digest, manifest_digest]);
    inner.content.insert_as(&config_digest, &config_bytes)?;
    inner.content.insert_as(&manifest_digest, &manifest_bytes)?;
    let descriptor = Descriptor::new(media_type::OCI_MANIFEST, manifest_digest, manifest_bytes.len() as u64);
    let record = ImageRecord::new(name, descriptor, manifest, config);
    // `snapshots` is the store of unpacked layers. The image is unpacked if that store has all its layers.
    let unpacked = inner
        .snapshots
        .as_ref()
        .is_some_and(|snapshots| record.chain_ids.iter().all(|id| snapshots.has_layer(id)));
    Ok(ImageRecord { unpacked, ..record })
}

/// Encodes a document of an image.
pub(crate) fn encode_json(document: &impl serde::Serialize) -> Result<Vec<u8>, LayerError> {
    serde_json::to_vec(document).map_err(|e| LayerError::Encode(e.to_string()))
}
