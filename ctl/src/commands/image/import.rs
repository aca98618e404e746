//! `wharf image import`: creates an image from a root file system on this machine, and pushes it.

use super::{resolve_target, transfer};
use crate::{
    cli::Import,
    client::Client,
    failure::{Failure, Result, format_error},
    steps::images::{names::parse_platform, registry},
};
use std::collections::BTreeMap;
use wharf_image::{ImageConfig, ImportSource, ImportSpec};

/// Creates an image and pushes it. `client` is `None` if the command runs without a cluster.
///
/// # Errors
/// If the source is invalid, or the registry rejects the image.
pub(crate) async fn import(client: Option<&Client>, args: Import) -> Result<()> {
    let name = resolve_target(client, &args.name).await?;
    let spec = ImportSpec {
        config: image_config(&args)?,
        platform: parse_platform(args.platform.as_deref())?,
        ..ImportSpec::default()
    };
    // Contains a temporary image store, from which the image is pushed.
    let directory = tempfile::tempdir()?;
    let source = if args.source.as_os_str() == "-" {
        let path = directory.path().join("rootfs.tar");
        let mut file = std::fs::File::create(&path)?;
        let copied =
            tokio::task::spawn_blocking(move || std::io::copy(&mut std::io::stdin().lock(), &mut file));
        copied.await??;
        ImportSource::Tar(path)
    } else if args.source.is_dir() {
        // Without `owner`, the files keep their owners.
        ImportSource::Directory { path: args.source.clone(), owner: None }
    } else {
        ImportSource::Tar(args.source.clone())
    };
    let images = registry::open_store_without_settings(
        client,
        &[&name],
        args.registry.plain_http,
        directory.path().join("images"),
    )
    .await?;
    match args.source.to_str() {
        Some("-") => eprintln!("creating an image from standard input"),
        _ => eprintln!("creating an image from {}", args.source.display()),
    }
    let credentials = registry::credentials(&args.registry, name.registry())?;
    // The cluster's settings only matter for a registry without TLS, so the import does not wait for them.
    // Such a registry refuses the early upload, and gets the layer from the push.
    let (imported, settings) = tokio::join!(
        images.import_for_push(source, spec, &name, credentials.as_ref()),
        registry::fetch_settings(client),
    );
    let early = imported.map_err(|error| Failure::failed(format_error(&error)))?;
    images.registry().update_settings(settings);
    transfer::push(&images, &name, credentials, early).await
}

fn image_config(args: &Import) -> Result<ImageConfig> {
    if let Some(bad) =
        args.env.iter().find(|entry| entry.split_once('=').is_none_or(|(name, _)| name.is_empty()))
    {
        return Err(Failure::usage(format!("--env \"{bad}\" is not NAME=VALUE")));
    }
    let mut labels = BTreeMap::new();
    for label in &args.label {
        match label.split_once('=') {
            Some((key, value)) if !key.is_empty() => labels.insert(key.to_owned(), value.to_owned()),
            _ => return Err(Failure::usage(format!("--label \"{label}\" is not KEY=VALUE"))),
        };
    }
    Ok(ImageConfig {
        entrypoint: split_words("entrypoint", args.entrypoint.as_deref())?,
        cmd: split_words("cmd", args.cmd.as_deref())?,
        env: args.env.clone(),
        user: args.user.clone().unwrap_or_default(),
        working_dir: args.workdir.clone().unwrap_or_default(),
        labels,
        ..ImageConfig::default()
    })
}

/// Splits a command line into words, like a shell.
fn split_words(option: &str, line: Option<&str>) -> Result<Vec<String>> {
    let unclosed = || Failure::usage(format!("--{option} has an unclosed quote"));
    line.map_or(Ok(Vec::new()), |line| shlex::split(line).ok_or_else(unclosed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_as_a_shell_would() {
        let split = |line| split_words("cmd", Some(line));
        assert_eq!(split("/bin/sh").unwrap(), ["/bin/sh"]);
        assert_eq!(split("sh -c 'echo a b'").unwrap(), ["sh", "-c", "echo a b"]);
        assert_eq!(split("sh -c 'echo").unwrap_err().exit_code, crate::failure::USAGE);
        assert!(split_words("cmd", None).unwrap().is_empty());
    }
}
