//! Fuzz target for names of images, digests, platforms and ranges of versions, as users write them.

use std::str::{self, FromStr};

use wharf_image::{Digest, ImageName, Platform};
use wharf_model::versions::VersionRange;

/// Parses the text as an image name, as a digest and as a platform. A valid value must stay the same when it
/// is written, in short or long form, and parsed again.
#[allow(clippy::expect_used, reason = "a failed check must stop the fuzzer")]
pub fn check(data: &[u8]) {
    let Ok(text) = str::from_utf8(data) else { return };
    if let Ok(name) = ImageName::from_str(text) {
        for written in [name.to_string(), name.familiar()] {
            assert_eq!(
                ImageName::from_str(&written).expect("a written name can be parsed"),
                name,
                "{written}"
            );
        }
        // These must not panic for any valid name.
        let _ = (name.manifest_reference(), name.in_registry("localhost:5000"), name.with_tag(text));
    }
    if let Ok(range) = VersionRange::from_str(text) {
        assert!(!range.is_successor(text, text), "no version succeeds itself");
    }
    let all = VersionRange::from_str("*").expect("it is a range");
    let _ = (all.find_highest([text]), all.list_successors("1.2", [text]));
    if let Ok(digest) = Digest::from_str(text) {
        assert_eq!(Digest::from_str(&digest.to_string()).expect("a written digest can be parsed"), digest);
    }
    if let Ok(platform) = Platform::from_str(text) {
        assert_eq!(
            Platform::from_str(&platform.to_string()).expect("a written platform can be parsed"),
            platform
        );
    }
}

/// Returns names with every part that a name can have.
pub fn seeds() -> Vec<Vec<u8>> {
    const DIGEST: &str = "sha256:2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
    let full_name = format!("registry.example:5000/team/app:1.2@{DIGEST}");
    [
        "nginx",
        "library/nginx:1.27",
        "[::1]:5000/a",
        "localhost/a__b-c.d",
        "linux/arm64/v8",
        ">=1.2, <2 || ^0.3.x || ~v4",
        DIGEST,
        &full_name,
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
