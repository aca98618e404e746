//! `wharf image save` and `wharf image load`: copy images between archives and registries.
//!
//! Both directions go through a temporary directory, which holds the manifests and layers by digest (a
//! `ContentStore`).

use super::{progress::ProgressDisplay, resolve_source, resolve_target};
use crate::{
    cli::{Load, RegistryArgs, Save},
    client::Client,
    failure::{Failure, Result, format_error},
    output::print_line,
    steps::images::{names::parse_platform, registry},
};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, IsTerminal, Read, Write},
    path::{Path, PathBuf},
};
use tokio::task::spawn_blocking;
use wharf_image::{
    Credentials, ImageName, Platform, RegistryImage, Transfer, bundle, registry::RegistryClient,
    storage::content::ContentStore,
};

/// Credentials by registry. `None` stands for anonymous access.
pub type CredentialsByRegistry = BTreeMap<String, Option<Credentials>>;

/// Prepares a transfer of images with these names, which uses `directory` for temporary files. `label`
/// describes the progress. `client` is `None` without a cluster.
///
/// # Errors
/// If credentials are incomplete, or the directory cannot be used.
pub(crate) async fn prepare_transfer(
    client: Option<&Client>,
    names: &[&ImageName],
    args: &RegistryArgs,
    directory: &Path,
    label: &str,
) -> Result<(Transfer, CredentialsByRegistry)> {
    let mut options = registry::registry_options(client, /* plain_http */ None);
    let mut credentials = CredentialsByRegistry::new();
    for name in names {
        if args.plain_http {
            options.plain_http.insert(name.registry().to_owned());
        }
        credentials.insert(name.registry().to_owned(), registry::credentials(args, name.registry())?);
    }
    let content = open_store(directory)?;
    let connection = RegistryClient::new(options);
    connection.update_settings(registry::fetch_settings(client).await);
    let progress = ProgressDisplay::new(label);
    Ok((Transfer::new(connection, content, Some(progress)), credentials))
}

/// Returns an image with its credentials, for a transfer.
pub fn registry_image<'a>(name: &'a ImageName, credentials: &'a CredentialsByRegistry) -> RegistryImage<'a> {
    RegistryImage { name, credentials: credentials.get(name.registry()).and_then(Option::as_ref) }
}

/// Saves images from registries to one archive.
///
/// # Errors
/// If an image does not exist, a registry rejects the request, or the file cannot be written.
pub(crate) async fn save(client: Option<&Client>, args: Save) -> Result<()> {
    if args.file.is_none() && io::stdout().is_terminal() {
        return Err(Failure::usage(
            "cannot write an archive to a terminal: use -o FILE or redirect the output",
        ));
    }
    let mut names: Vec<ImageName> = Vec::new();
    for name in &args.images {
        names.push(resolve_source(client, name).await?);
    }
    let directory = tempfile::tempdir()?;
    let name_refs: Vec<&ImageName> = names.iter().collect();
    let (transfer, credentials) =
        prepare_transfer(client, &name_refs, &args.registry, directory.path(), "downloading").await?;
    let platform: Option<Platform> =
        if args.all_platforms { None } else { Some(parse_platform(args.platform.as_deref())?) };
    let mut images = Vec::new();
    for name in names {
        // `top` describes the image's manifest, or its index if it has one for several platforms.
        let top = transfer.fetch(registry_image(&name, &credentials), platform.as_ref()).await?;
        images.push((name, top));
    }
    // The transfer has stored the images in this directory.
    let path = directory.path().to_owned();
    spawn_blocking(move || {
        let content = open_store(&path)?;
        let saved = match args.file {
            Some(file) => {
                let out = File::create(&file).map_err(Failure::of_file("write", &file))?;
                bundle::save(&content, &images, io::BufWriter::new(out))
            }
            None => bundle::save(&content, &images, io::BufWriter::new(io::stdout().lock())),
        };
        saved.map_err(|error| Failure::failed(format_error(&error)))
    })
    .await?
}

/// Pushes the images of an archive to registries, under their names in the archive or under a given one.
///
/// # Errors
/// If the archive is invalid, or a registry rejects an image.
pub(crate) async fn load(client: Option<&Client>, args: Load) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (file, new_name) = parse_load_arguments(args.input, args.file, args.name)?;
    let listed = match &file {
        Some(file) => list_images(file.clone(), directory.path().to_owned()).await?,
        None => None,
    };
    let mut has_all_blobs = listed.is_none();
    let loaded = match listed {
        Some(listed) => listed,
        None => read_archive(file.clone(), directory.path().to_owned()).await?,
    };
    if new_name.is_some() && loaded.len() > 1 {
        let found = loaded.len();
        return Err(Failure::usage(format!(
            "cannot give {found} images the same name; omit the name to use those in the archive"
        )));
    }
    for image in &loaded {
        let names = match &new_name {
            Some(name) => vec![name.clone()],
            None => image.names.iter().map(ImageName::familiar).collect(),
        };
        let mut targets = Vec::new();
        for name in names {
            targets.push(resolve_target(client, &name).await?);
        }
        if targets.is_empty() {
            let digest = image.top.digest;
            return Err(Failure::usage(format!(
                "image {digest} has no name in the archive; add a name as the last argument"
            )));
        }
        for name in targets {
            let label = format!("pushing {}", name.familiar());
            let (transfer, credentials) =
                prepare_transfer(client, &[&name], &args.registry, directory.path(), &label).await?;
            if !has_all_blobs && !transfer.can_upload(&image.top, registry_image(&name, &credentials)).await?
            {
                read_archive(file.clone(), directory.path().to_owned()).await?;
                has_all_blobs = true;
            }
            let digest = transfer.upload(&image.top, registry_image(&name, &credentials)).await?;
            print_line(&format!("{name} {digest}"))?;
        }
    }
    io::stdout().flush()?;
    Ok(())
}

/// Returns the images of an archive without reading their large layers, which the registry may have. Returns
/// `None` if the archive has to be read completely, which also reports what is wrong with it.
async fn list_images(file: PathBuf, store: PathBuf) -> Result<Option<Vec<bundle::LoadedImage>>> {
    // A pipe can be read only once.
    if !file.is_file() {
        return Ok(None);
    }
    let listing = spawn_blocking(move || {
        bundle::load_without_large_blobs(&open_store(&store).ok()?, File::open(&file).ok()?).ok()
    });
    Ok(listing.await?)
}

/// Reads an archive into the content store in the directory `store`. Without a file, reads standard input.
async fn read_archive(file: Option<PathBuf>, store: PathBuf) -> Result<Vec<bundle::LoadedImage>> {
    spawn_blocking(move || {
        let content = open_store(&store)?;
        let source: Box<dyn Read + Send> = match &file {
            Some(file) => Box::new(File::open(file).map_err(Failure::of_file("read", file))?),
            None => Box::new(io::stdin()),
        };
        bundle::load(&content, source).map_err(|error| Failure::failed(format_error(&error)))
    })
    .await?
}

/// Returns the file of the archive (`None` for standard input) and the new name of its image. `input` is the
/// option `--input`, and `first` and `second` are the positional arguments:
///
/// ```text
/// load --input FILE [NAME]
/// load FILE NAME
/// load FILE                 if this file exists
/// load [NAME]               otherwise; reads standard input
/// ```
fn parse_load_arguments(
    input: Option<PathBuf>,
    first: Option<String>,
    second: Option<String>,
) -> Result<(Option<PathBuf>, Option<String>)> {
    match (input, first, second) {
        (Some(_), _, Some(name)) => Err(Failure::usage(format!(
            "with --input, the only argument is the new image name; remove {name}"
        ))),
        (Some(file), name, None) => Ok((Some(file), name)),
        (None, Some(file), None) if Path::new(&file).is_file() => Ok((Some(file.into()), None)),
        // A terminal provides no archive, so the argument can only be meant as a file.
        (None, Some(file), None) if io::stdin().is_terminal() => {
            Err(Failure::not_found(format!("there is no file {file}")))
        }
        (None, name, None) => Ok((None, name)),
        (None, file, name) => Ok((file.map(PathBuf::from), name)),
    }
}

fn open_store(directory: &Path) -> Result<ContentStore> {
    ContentStore::open(directory).map_err(|error| Failure::failed(format_error(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_argument_is_an_existing_file_or_an_image_name() {
        let word = |word: &str| Some(word.to_owned());
        let file = tempfile::NamedTempFile::new().unwrap();
        let existing = file.path().to_str().unwrap();
        let path = || Some(file.path().to_owned());
        assert_eq!(parse_load_arguments(None, word(existing), None).unwrap(), (path(), None));
        assert_eq!(
            parse_load_arguments(None, word(existing), word("app:2")).unwrap(),
            (path(), word("app:2"))
        );
        assert_eq!(parse_load_arguments(path(), word("app:2"), None).unwrap(), (path(), word("app:2")));
        assert_eq!(parse_load_arguments(path(), None, None).unwrap(), (path(), None));
        assert_eq!(parse_load_arguments(None, None, None).unwrap(), (None, None));
        assert!(parse_load_arguments(path(), word(existing), word("app:2")).is_err());
    }
}
