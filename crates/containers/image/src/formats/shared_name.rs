//! Maps the image names of Docker clients to names in the cluster's registry, and back.
//!
//! The cluster offers Docker's API (its "Docker endpoint"). Images that clients create through it are stored
//! in the cluster's registry, so that all nodes share them. They have these names there:
//!
//! | image | repository and tag in the cluster's registry |
//! |---|---|
//! | `nginx:1.27` | `docker/docker.io/library/nginx:1.27` |
//! | `host:5000/app@sha256:HEX` | `docker/host_5000/app:sha256-HEX` |
//! | every image, by its id | `docker/images:ID` |
//!
//! A digest becomes a tag, because the manifest in the cluster's registry may have another digest than the
//! one in the original registry.

use crate::formats::digest::Digest;
use crate::formats::reference::{ImageName, ImageNameError, check_repository};

/// Repository with all images. It cannot collide with the other repositories, because `images` is not the
/// host of any registry.
const ALL_IMAGES: &str = "docker/images";
/// First part of all other repositories.
const PREFIX: &str = "docker/";
/// Start of an encoded host name that is not valid in a repository. The rest is hexadecimal.
const HEX_PREFIX: &str = "x__";

/// Returns whether a repository belongs to the Docker endpoint. `name` can also be a pattern, such as
/// `docker/*`: then returns whether it matches only such repositories.
pub fn is_shared_repository(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Returns the name of the image with this id in `registry`.
pub fn build_shared_name_from_id(registry: &str, id: &Digest) -> Result<ImageName, ImageNameError> {
    format!("{registry}/{ALL_IMAGES}:{}", id.hex()).parse()
}

/// Returns the name in `registry` for a name that a user gave an image.
pub fn build_shared_name(registry: &str, name: &ImageName) -> Result<ImageName, ImageNameError> {
    let tag = match name.digest() {
        Some(digest) => digest.to_string().replace(':', "-"),
        None => name.tag().unwrap_or("latest").to_owned(),
    };
    format!("{registry}/{PREFIX}{}/{}:{tag}", encode_host(name.registry()), name.repository()).parse()
}

/// Reverses [`build_shared_name`]. Returns `None` if the repository does not encode a user's name, such as
/// `docker/images`.
pub fn parse_shared_name(repository: &str, tag: &str) -> Option<ImageName> {
    let (host, path) = repository.strip_prefix(PREFIX)?.split_once('/')?;
    let reference = match tag.replacen('-', ":", 1).parse::<Digest>() {
        Ok(digest) => format!("@{digest}"),
        Err(_) => format!(":{tag}"),
    };
    format!("{}/{path}{reference}", decode_host(host)?).parse().ok()
}

/// Turns a registry's host into a valid part of a repository name. `host:5000` gives `host_5000`. A host for
/// which that is not enough, such as `[::1]:5000`, gives `x__` and its bytes in hexadecimal.
fn encode_host(host: &str) -> String {
    // Host names contain no underscore, so it can replace the colon before a port.
    let plain = host.replace(':', "_");
    if check_repository(&plain).is_ok() { plain } else { format!("{HEX_PREFIX}{}", hex::encode(host)) }
}

fn decode_host(encoded: &str) -> Option<String> {
    match encoded.strip_prefix(HEX_PREFIX) {
        Some(digits) => String::from_utf8(hex::decode(digits).ok()?).ok(),
        None => Some(encoded.replace('_', ":")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const REGISTRY: &str = "10.0.0.20:5000";

    #[test]
    fn names_are_readable() {
        let shared = |name: &str| build_shared_name(REGISTRY, &name.parse().unwrap()).unwrap().to_string();
        assert_eq!(shared("nginx:1.27"), "10.0.0.20:5000/docker/docker.io/library/nginx:1.27");
        assert_eq!(shared("10.0.0.1:5000/a/b"), "10.0.0.20:5000/docker/10.0.0.1_5000/a/b:latest");
        assert_eq!(shared("[::1]:5000/a"), "10.0.0.20:5000/docker/x__5b3a3a315d3a35303030/a:latest");
        let id = Digest::of(b"x");
        let image = build_shared_name_from_id(REGISTRY, &id).unwrap();
        assert_eq!(image.to_string(), format!("{REGISTRY}/docker/images:{}", id.hex()));
        let by_digest: ImageName = format!("r.io/app@{id}").parse().unwrap();
        let shared = build_shared_name(REGISTRY, &by_digest).unwrap();
        assert_eq!(shared.tag(), Some(&*format!("sha256-{}", id.hex())));
        assert_eq!(parse_shared_name(shared.repository(), shared.tag().unwrap()), Some(by_digest));
        assert_eq!(parse_shared_name(image.repository(), "x"), None);
        assert_eq!(parse_shared_name("shop/web", "1"), None);
    }

    proptest! {
        #[test]
        fn names_are_converted_back(host in "([A-Za-z0-9.-]{1,9}(:[0-9]{1,4})?/)?", rest in "[a-z0-9._-]{1,8}(:[a-z]{1,3})?") {
            if let Ok(name) = format!("{host}{rest}").parse::<ImageName>() {
                let shared = build_shared_name(REGISTRY, &name).unwrap();
                prop_assert_eq!(parse_shared_name(shared.repository(), shared.tag().unwrap()), Some(name));
            }
        }
    }
}
