//! Finds the registry and the digest in the name of an image.

/// Returns the name of an image without its digest.
#[must_use]
pub fn strip_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}

/// Returns the registry at the beginning of an image name, if there is one. As in Docker, the part before the
/// first slash is a registry if it could not be a repository name.
#[must_use]
pub fn explicit_registry(image: &str) -> Option<&str> {
    let (first, _) = image.split_once('/')?;
    let is_host = first == "localhost"
        || first.contains(['.', ':'])
        || first.bytes().any(|byte| byte.is_ascii_uppercase());
    is_host.then_some(first)
}
