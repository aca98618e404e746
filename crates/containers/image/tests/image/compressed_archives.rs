//! Imports and loads of archives in all formats that Docker accepts.

use std::fs;
use std::io::Write;

use serde_json::json;
use wharf_image::bundle::load;
use wharf_image::formats::manifest::Manifest;
use wharf_image::storage::content::ContentStore;
use wharf_image::{Digest, ImportSource, ImportSpec};

use crate::support::{Archive, TestDirectory, open_images};

/// Returns the data as it is, and compressed with xz, bzip2, and zstd after a skippable frame.
fn encode_in_all_formats(data: &[u8]) -> [Vec<u8>; 4] {
    let mut xz = std::process::Command::new("xz");
    let mut input = tempfile::NamedTempFile::new().unwrap();
    input.write_all(data).unwrap();
    let xz = xz.arg("-c0").arg(input.path()).output().expect("xz is installed (package xz-utils)").stdout;
    let mut bzip2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    bzip2.write_all(data).unwrap();
    let frame = [0x50, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7];
    [data.to_vec(), xz, bzip2.finish().unwrap(), [&frame[..], &zstd::encode_all(data, 1).unwrap()].concat()]
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_empty_and_compressed_archives() {
    let directory = TestDirectory::new();
    let images = open_images(&directory);
    // `tar c --files-from /dev/null` writes one record of zeroes.
    for tar in [vec![0; 10_240], Archive::new().file("a", b"1").tar()] {
        for bytes in encode_in_all_formats(&tar) {
            fs::write(directory.join("rootfs"), bytes).unwrap();
            let source = ImportSource::Tar(directory.join("rootfs"));
            let name = "app".parse().unwrap();
            let image = images.import(source, ImportSpec::default(), &name).await.unwrap();
            assert_eq!(image.chain_ids, [Digest::of(&tar)]);
        }
    }
}

#[test]
fn loads_compressed_archives_with_empty_and_compressed_layers() {
    let directory = TestDirectory::new();
    let content = ContentStore::open(&directory.join("content")).unwrap();
    let layer = vec![0; 1024];
    let config = json!({"architecture": "amd64", "os": "linux",
                        "rootfs": {"type": "layers", "diff_ids": vec![Digest::of(&layer); 4]}});
    let manifest = json!([{"Config": "config.json", "Layers": ["0", "1", "2", "3"]}]);
    let mut archive = Archive::new()
        .file("config.json", config.to_string().as_bytes())
        .file("manifest.json", manifest.to_string().as_bytes());
    for (number, bytes) in encode_in_all_formats(&layer).iter().enumerate() {
        archive = archive.file(&number.to_string(), bytes);
    }
    for bytes in encode_in_all_formats(&archive.tar()) {
        let loaded = load(&content, &bytes[..]).unwrap();
        let manifest: Manifest =
            serde_json::from_slice(&content.read(&loaded[0].top.digest, 1 << 20).unwrap()).unwrap();
        // Registries have no types for xz and bzip2, so these layers become the same as the uncompressed one.
        let [plain, xz, bzip2, zstd] = &manifest.layers[..] else { panic!("{manifest:?}") };
        assert_eq!((xz, bzip2), (plain, plain));
        assert!(plain.media_type.ends_with("gzip") && zstd.media_type.ends_with("zstd"));
    }
}
