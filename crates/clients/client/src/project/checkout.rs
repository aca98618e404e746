//! Finds the Git repository of a project. Its path changes with each checkout, but its remote does not.

use super::tree::GIT_DIRECTORY;
use std::{fs, path::Path};

/// Place of a project in a Git repository.
#[derive(Default)]
pub(super) struct Checkout {
    /// Host and path of the remote.
    pub(super) repository: String,
    /// Directory of the project within the checkout.
    pub(super) directory: String,
}

/// Returns the checkout that contains a directory of this machine, if it has the remote `origin`.
pub(super) fn find_checkout(directory: &Path) -> Option<Checkout> {
    let top = directory.ancestors().find(|path| path.join(GIT_DIRECTORY).exists())?;
    let config = top.join(GIT_DIRECTORY).join("config");
    // Reading a pipe would never end.
    let config = config.is_file().then(|| fs::read_to_string(&config))?.ok()?;
    Some(Checkout {
        repository: name_remote(find_origin_url(&config)?)?,
        directory: directory.strip_prefix(top).ok()?.to_string_lossy().into_owned(),
    })
}

fn find_origin_url(config: &str) -> Option<&str> {
    let lines = config.lines().map(str::trim).skip_while(|line| *line != "[remote \"origin\"]").skip(1);
    let mut settings =
        lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    settings.find(|(key, _)| key.trim() == "url").map(|(_, url)| url.trim().trim_matches('"'))
}

/// Returns the same name for all protocols of a remote. It has no credentials, which CI puts into the URL.
fn name_remote(url: &str) -> Option<String> {
    let (has_scheme, rest) = url.split_once("://").map_or((false, url), |(_, rest)| (true, rest));
    let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
    let (address, path) = rest.split_once(if has_scheme { '/' } else { ':' })?;
    let host = address.split(':').next().filter(|host| !host.is_empty())?;
    let path = path.split(['?', '#']).next()?.trim_matches('/');
    Some(format!("{host}/{}", path.strip_suffix(".git").unwrap_or(path)).to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_has_one_name_without_credentials() {
        for url in [
            "git@git.example.org:team/shop.git",
            "ssh://git@git.example.org:2222/team/shop",
            "https://ci:se@cr/et@git.example.org/Team/shop.git/?token=secret",
        ] {
            let config = format!("[remote \"fork\"]\n\turl = a:b\n[remote \"origin\"]\n\turl = {url}\n");
            let name = find_origin_url(&config).and_then(name_remote);
            assert_eq!(name.as_deref(), Some("git.example.org/team/shop"), "{url}");
        }
        assert_eq!(name_remote("/srv/git/shop"), None);
        assert_eq!(find_origin_url("[remote \"origin\"]\n[core]\nurl = a:b"), None);
    }
}
