//! Fuzz target for manifests, indexes and configs of images, as registries send them.

use wharf_image::Platform;
use wharf_image::formats::config::ConfigFile;
use wharf_image::formats::manifest::{Document, media_type};

/// Parses the bytes as a manifest, as an index and as a config. A config must stay the same when it is
/// written and parsed again.
#[allow(clippy::expect_used, reason = "a failed check must stop the fuzzer")]
pub fn check(data: &[u8]) {
    for kind in [None, Some(media_type::OCI_INDEX), Some(media_type::DOCKER_MANIFEST)] {
        if let Ok(Document::Index(index)) = Document::parse(data, kind) {
            // These must not panic for any valid index.
            let _ = (index.choose(&Platform::host()), index.platforms());
        }
    }
    if let Ok(config) = ConfigFile::parse(data) {
        // These must not panic for any valid config.
        let _ = (config.platform(), config.chain_ids());
        let written = serde_json::to_vec(&config).expect("a config can be written");
        assert_eq!(ConfigFile::parse(&written).expect("a written config can be parsed"), config);
    }
}

/// Returns a manifest, an index and a config.
pub fn seeds() -> Vec<Vec<u8>> {
    const DIGEST: &str = "sha256:2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
    let descriptor = |kind: &str| {
        format!(
            r#"{{"mediaType":"{kind}","digest":"{DIGEST}","size":1,"platform":{{"os":"linux","architecture":"arm","variant":"v7"}},"annotations":{{"vnd.docker.reference.type":"attestation-manifest"}}}}"#
        )
    };
    let config = descriptor(media_type::OCI_CONFIG);
    let layer = descriptor(media_type::OCI_LAYER_GZIP);
    let manifest = descriptor(media_type::OCI_MANIFEST);
    [
        format!(
            r#"{{"schemaVersion":2,"mediaType":"{}","config":{config},"layers":[{layer}]}}"#,
            media_type::OCI_MANIFEST
        ),
        format!(
            r#"{{"schemaVersion":2,"mediaType":"{}","manifests":[{manifest},{manifest}]}}"#,
            media_type::OCI_INDEX
        ),
        format!(
            r#"{{"architecture":"amd64","os":"linux","created":"2026-01-01T00:00:00Z","config":{{"User":"a:b","Env":["A=b"],"Cmd":["x"],"Entrypoint":["y"],"WorkingDir":"/","ExposedPorts":{{"80/tcp":{{}}}},"Healthcheck":{{"Test":["CMD","x"],"Interval":1}},"Labels":{{"l":"m"}},"Volumes":{{"/v":{{}}}},"StopSignal":"15"}},"rootfs":{{"type":"layers","diff_ids":["{DIGEST}"]}},"history":[{{"created_by":"RUN x","empty_layer":true}}]}}"#
        ),
    ]
    .map(String::into_bytes)
    .to_vec()
}
