//! Turns the options of `wharf source add` and `set` into a request. A source is a Git repository that a
//! stack follows.

use crate::{
    cli::SourceSettings,
    client::request_id,
    failure::{Failure, Result},
    stored_files::read_text,
};
use std::{path::PathBuf, time::Duration};
use wharf_proto::v1::{self, SetSourceRequest};

/// Returns the request that changes the `current` settings by the given options.
pub(super) fn create_request(
    name: &str,
    current: v1::SourceSettings,
    given: SourceSettings,
) -> Result<SetSourceRequest> {
    // A list that is not given stays as it is. An empty value, as in `--profile ""`, clears it.
    let choose_list = |given: Vec<String>, current: Vec<String>| {
        if given.is_empty() { current } else { given.into_iter().filter(|item| !item.is_empty()).collect() }
    };
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    // A source follows either a branch or tags, so setting one clears the other.
    let (branch, tags) = match (given.branch, given.tags) {
        (None, None) => (current.branch, current.tags),
        (branch, tags) => (branch.unwrap_or_default(), tags.unwrap_or_default()),
    };
    // `./apps//shop/` becomes `apps/shop`.
    let clean_path = |path: String| {
        path.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/")
    };
    let settings = v1::SourceSettings {
        url: current.url,
        branch,
        tags,
        directory: given.directory.map_or(current.directory, clean_path),
        files: choose_list(given.files, current.files),
        env_files: choose_list(given.env_files, current.env_files),
        profiles: choose_list(given.profiles, current.profiles),
        submodules: given.submodules.unwrap_or(current.submodules),
        interval: given.interval.map_or(current.interval, millis),
        timeout: given.deploy_timeout.map_or(current.timeout, millis),
        needs_approval: given.needs_approval.unwrap_or(current.needs_approval),
        previews: given.previews.unwrap_or(current.previews),
        max_previews: given.max_previews.unwrap_or(current.max_previews),
        user: given.user.unwrap_or(current.user),
        forge: given.forge.unwrap_or(current.forge),
        forge_url: given.forge_url.unwrap_or(current.forge_url),
    };
    let read_token = |path: PathBuf| read_text(&path).map(|token| token.trim().to_owned());
    // An empty path removes the CA certificates.
    let read_ca_file =
        |path: String| if path.is_empty() { Ok(String::new()) } else { read_text(&PathBuf::from(path)) };
    Ok(SetSourceRequest {
        request_id: request_id(),
        name: name.to_owned(),
        settings: Some(settings),
        token: given.token_file.map(read_token).transpose()?,
        forge_token: given.forge_token_file.map(read_token).transpose()?,
        variables: given.variables.iter().map(|text| parse_variable(text)).collect::<Result<_>>()?,
        host_keys: given.host_keys,
        ca_pem: given.ca_file.map(read_ca_file).transpose()?,
        keep_preview_data: given.keep_preview_data.map(millis),
        ..SetSourceRequest::default()
    })
}

/// Parses `NAME=VALUE`, or `NAME` alone, which takes the value from this process's environment.
fn parse_variable(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some(("", _)) => Err(Failure::usage("--var: the name is missing; write NAME=VALUE")),
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => match std::env::var(text) {
            Ok(value) => Ok((text.to_owned(), value)),
            Err(_) => Err(Failure::usage(format!(
                "--var {text}: the environment has no such variable; write {text}=VALUE"
            ))),
        },
    }
}
