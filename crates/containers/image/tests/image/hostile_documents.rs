//! Malicious or corrupt documents and archives of images: they are parsed or rejected, without a panic or
//! other damage.

use std::io::Write;

use proptest::prelude::*;
use serde_json::json;
use wharf_image::formats::config::ConfigFile;
use wharf_image::formats::manifest::{Document, media_type};
use wharf_image::storage::content::ContentStore;
use wharf_image::{Digest, bundle};

use crate::support::Archive;

fn descriptor(media_type: &str) -> serde_json::Value {
    json!({"mediaType": media_type, "digest": Digest::of(b"x"), "size": 1,
           "platform": {"os": "linux", "architecture": "arm", "variant": "v7"},
           "annotations": {"a": "b"}})
}

fn manifest() -> Vec<u8> {
    json!({"schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST,
           "config": descriptor(media_type::OCI_CONFIG), "layers": [descriptor(media_type::OCI_LAYER_GZIP)]})
    .to_string()
    .into_bytes()
}

fn index() -> Vec<u8> {
    json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX,
           "manifests": [descriptor(media_type::OCI_MANIFEST), descriptor(media_type::OCI_MANIFEST)]})
    .to_string()
    .into_bytes()
}

fn config() -> Vec<u8> {
    json!({"architecture": "amd64", "os": "linux", "created": "2026-01-01T00:00:00Z",
           "config": {"Env": ["A=b"], "ExposedPorts": {"80/tcp": {}}, "Healthcheck": {"Test": ["CMD", "x"]},
                      "Labels": {"l": "m"}, "Volumes": {"/v": {}}},
           "rootfs": {"type": "layers", "diff_ids": [Digest::of(b"y")]},
           "history": [{"created_by": "RUN x", "empty_layer": true}]})
    .to_string()
    .into_bytes()
}

fn archive() -> Vec<u8> {
    let layer = Archive::new().file("a", b"1").tar();
    let config = json!({"architecture": "amd64", "os": "linux",
                        "rootfs": {"type": "layers", "diff_ids": [Digest::of(&layer)]}});
    let list = json!([{"Config": "config.json", "RepoTags": ["app:1"], "Layers": ["layer.tar"]}]);
    Archive::new()
        .file("layer.tar", &layer)
        .file("config.json", config.to_string().as_bytes())
        .file("manifest.json", list.to_string().as_bytes())
        .tar()
}

/// Overwrites some bytes (position and value). For a third of the values of `cut`, also removes a part at the
/// end.
fn damage_bytes(mut bytes: Vec<u8>, changes: &[(usize, u8)], cut: usize) -> Vec<u8> {
    for (position, byte) in changes {
        let length = bytes.len();
        bytes[position % length] = *byte;
    }
    if cut.is_multiple_of(3) {
        bytes.truncate(cut % (bytes.len() + 1));
    }
    bytes
}

/// Returns random values for the last two arguments of [`damage_bytes`].
fn damage() -> impl Strategy<Value = (Vec<(usize, u8)>, usize)> {
    (prop::collection::vec((any::<usize>(), any::<u8>()), 0..6), any::<usize>())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn damaged_documents_are_parsed_or_rejected((changes, cut) in damage()) {
        for bytes in [manifest(), index()] {
            let bytes = damage_bytes(bytes, &changes, cut);
            if let Ok(Document::Index(index)) = Document::parse(&bytes, None) {
                let _ = index.choose(&wharf_image::Platform::host());
                let _ = index.platforms();
            }
        }
        if let Ok(config) = ConfigFile::parse(&damage_bytes(config(), &changes, cut)) {
            let written = serde_json::to_vec(&config).unwrap();
            prop_assert_eq!(ConfigFile::parse(&written).unwrap(), config);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn damaged_archives_are_loaded_or_rejected((changes, cut) in damage(), gzip in any::<bool>()) {
        let directory = tempfile::tempdir().unwrap();
        let content = ContentStore::open(directory.path()).unwrap();
        let mut bytes = damage_bytes(archive(), &changes, cut);
        if gzip {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            out.write_all(&bytes).unwrap();
            // At most one byte of the compressed archive is changed. It is cut for other values of `cut` than
            // the archive in it.
            let first_change = &changes[..changes.len().min(1)];
            bytes = damage_bytes(out.finish().unwrap(), first_change, cut.wrapping_add(1));
        }
        if let Ok(loaded) = bundle::load(&content, &bytes[..]) {
            prop_assert!(loaded.iter().all(|image| content.contains(&image.top.digest)));
        }
        // No incomplete file is left.
        prop_assert_eq!(std::fs::read_dir(directory.path().join("ingest")).unwrap().count(), 0);
    }
}
