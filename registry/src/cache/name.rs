//! Names of images of other registries, and of the repositories that contain their copies.

use std::net::Ipv4Addr;

use wharf_image::ImageName;

use crate::name::RepoName;

/// Returns an image of the registry `host`. Returns `None` if image names cannot contain this `host`.
pub(super) fn parse_image(host: &str, repository: &str) -> Option<ImageName> {
    let name: ImageName = format!("{host}/{repository}").parse().ok()?;
    (name.registry() == host).then_some(name)
}

/// Returns the repository for copies of an image: `docker.io/library/busybox`, or `r.lan_5000/app` for a
/// registry with a port. Returns `None` for IPv6 addresses and for names that are too long.
pub(crate) fn local_repository(image: &ImageName) -> Option<RepoName> {
    format!("{}/{}", local_prefix(image.registry()), image.repository()).parse().ok()
}

/// Returns the first component of the repositories for copies of a registry's images: `r.lan_5000` for
/// `r.lan:5000`. Host names contain no underscore, so different registries get different prefixes.
pub(super) fn local_prefix(host: &str) -> String {
    host.to_ascii_lowercase().replace(':', "_")
}

/// Returns whether `HOST` or `HOST:PORT` may be contacted on behalf of a client. It is false for names of
/// this machine's loopback interface, and for link-local addresses, which the metadata services of cloud
/// providers use. IPv6 addresses need no check, because [`local_repository`] rejects them.
pub(super) fn is_remote(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name).to_ascii_lowercase();
    match name.parse::<Ipv4Addr>() {
        Ok(address) => !address.is_loopback() && !address.is_link_local() && !address.is_unspecified(),
        Err(_) => {
            // HTTP clients also accept addresses such as 127.1 and 0x7f000001. The last label of a real
            // domain name does not begin with a digit, so all such names are refused.
            let last = name.rsplit('.').next().unwrap_or_default();
            last != "localhost" && !last.starts_with(|first: char| first.is_ascii_digit())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_the_registrys_own_machine_are_recognized() {
        for yes in ["docker.io", "r.lan:5000", "10.0.0.1:5000", "4.example.com"] {
            assert!(is_remote(yes), "{yes}");
        }
        for no in [
            "localhost",
            "LOCALHOST:5000",
            "a.localhost",
            "127.0.0.1:5000",
            "127.1",
            "0x7f000001:80",
            "2130706433",
            "0.0.0.0:5000",
            "169.254.169.254",
        ] {
            assert!(!is_remote(no), "{no}");
        }
    }

    #[test]
    fn each_registry_has_its_own_repositories() {
        let local = |host: &str, repository: &str| {
            Some(local_repository(&parse_image(host, repository)?)?.as_str().to_owned())
        };
        for (host, repository, expected) in [
            ("docker.io", "busybox", Some("docker.io/library/busybox")),
            ("docker.io", "team/app", Some("docker.io/team/app")),
            ("R.lan:5000", "a/b", Some("r.lan_5000/a/b")),
            ("10.0.0.1", "a", Some("10.0.0.1/a")),
            ("localhost:5000", "a", Some("localhost_5000/a")),
            ("[::1]:5000", "a", None),
            ("team", "app", None),
            ("", "app", None),
            ("r.lan/app", "x", None),
            ("r.lan/app@sha256:00", "x", None),
            ("r.lan?x=", "a", None),
            ("user@r.lan", "a", None),
        ] {
            assert_eq!(local(host, repository).as_deref(), expected, "{host}");
        }
        assert_eq!(local("r.lan", &"a".repeat(254)), None);
    }
}
