//! Lists the images of a registry or of the local store, for `wharf image ls` and `wharf get images`.

use crate::{
    cli::{Format, ListArgs, ListImages, RegistryArgs},
    client::Client,
    failure::Result,
    output::{self, Table, format_bytes, print_line},
    steps::images::registry::{self, RegistryConnection},
};
use futures::{StreamExt, stream};
use serde::Serialize;
use std::io::{Write, stdout};
use wharf_client::images::PARALLEL_REQUESTS;
use wharf_image::{ImageName, ImagesOptions, formats::manifest::Document, is_shared_repository};

/// Image in a registry or in the local store.
#[derive(Debug, Default, Serialize)]
struct ListedImage {
    name: String,
    tag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
    /// Compressed size in bytes; unknown for an index.
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    /// Platforms of an index, or the platform of a local image.
    platforms: Vec<String>,
}

/// Lists the images of a registry or of the local store. `client` is `None` if no cluster is configured. The
/// caller handles a selection of nodes in `args.nodes`.
///
/// # Errors
/// If no registry is selected, or it is unreachable.
pub(crate) async fn list(client: Option<&Client>, args: ListImages) -> Result<()> {
    if args.local {
        return output::print_items(list_local().await?, &args.list, output::serialize_item, print_images);
    }
    let registry = registry::select_registry(client, args.registry).await?;
    let found = list_registry(client, &registry, &args.access, args.list.find_needed_format()).await?;
    output::print_items(found, &args.list, output::serialize_item, print_images)
}

/// Lists the images of the context's registry.
///
/// # Errors
/// If neither the context nor the cluster has a registry, or it is unreachable.
pub(crate) async fn list_context_registry(client: &Client, args: &ListArgs) -> Result<()> {
    let registry = registry::select_registry(Some(client), None).await?;
    let found =
        list_registry(Some(client), &registry, &RegistryArgs::default(), args.find_needed_format()).await?;
    output::print_items(found, args, output::serialize_item, print_images)
}

/// Returns an entry for each tag in a registry, with the details that `format` shows.
async fn list_registry(
    client: Option<&Client>,
    registry: &str,
    args: &RegistryArgs,
    format: Format,
) -> Result<Vec<ListedImage>> {
    let connection = registry::connect_with_settings(client, registry, args).await?;
    let credentials = connection.credentials.as_ref();
    let mut found = Vec::new();
    let is_table = matches!(format, Format::Table | Format::Wide);
    // The cluster's Docker endpoint keeps its images in "shared" repositories below `docker/`. Tables hide
    // them.
    let (hidden, repositories): (Vec<_>, Vec<_>) = connection
        .client
        .list_repositories(registry, credentials)
        .await?
        .into_iter()
        .partition(|repository| is_table && is_shared_repository(repository));
    if !hidden.is_empty() {
        eprintln!(
            "images that were built or pulled with docker are not listed; to list them, use: docker images"
        );
    }
    // A repository whose name is not a valid image name is skipped, because its tags cannot be requested.
    let repositories = repositories.into_iter().filter_map(|repository| {
        let name = format!("{registry}/{repository}");
        Some((name.parse::<ImageName>().ok()?, name))
    });
    let lister = &connection.client;
    let mut lists = stream::iter(repositories)
        .map(|(image, name)| async move { (name, lister.list_tags(&image, credentials).await) })
        .buffered(PARALLEL_REQUESTS);
    while let Some((name, tags)) = lists.next().await {
        for tag in tags? {
            found.push(ListedImage { name: name.clone(), tag, ..ListedImage::default() });
        }
    }
    // Details cost one request for each image, so they are skipped for the formats that do not show them.
    if matches!(format, Format::Table | Format::Name) {
        return Ok(found);
    }
    let detailed =
        stream::iter(found).map(|image| add_details(&connection, image)).buffered(PARALLEL_REQUESTS);
    Ok(detailed.collect().await)
}

/// Adds the details from the image's manifest. If the request fails, for example because the image has been
/// deleted in the meantime, the image stays without details.
async fn add_details(connection: &RegistryConnection, mut image: ListedImage) -> ListedImage {
    let Ok(name) = format!("{}:{}", image.name, image.tag).parse::<ImageName>() else { return image };
    if let Ok(fetched) = connection.client.fetch_manifest(&name, connection.credentials.as_ref()).await {
        image.digest = Some(fetched.descriptor.digest.to_string());
        match fetched.document {
            Document::Manifest(manifest) => {
                image.size = Some(manifest.layers.iter().map(|layer| layer.size).sum());
            }
            Document::Index(index) => {
                image.platforms = index.platforms().iter().map(ToString::to_string).collect();
            }
        }
    }
    image
}

async fn list_local() -> Result<Vec<ListedImage>> {
    let options = ImagesOptions::for_client(registry::local_store_path()?);
    let images = registry::open_images(options).await?;
    let listed = |record: &std::sync::Arc<wharf_image::ImageRecord>| ListedImage {
        name: format!("{}/{}", record.name.registry(), record.name.repository()),
        tag: record.name.tag().unwrap_or_default().to_owned(),
        digest: Some(record.target.to_string()),
        size: Some(record.size()),
        platforms: vec![record.platform.to_string()],
    };
    Ok(images.list().iter().map(listed).collect())
}

fn print_images(images: Vec<ListedImage>, format: Format) -> Result<()> {
    match format {
        Format::Json | Format::Yaml => output::print_value(&images, format),
        Format::Name => {
            images.iter().try_for_each(|image| print_line(&format!("{}:{}", image.name, image.tag)))
        }
        Format::Table | Format::Wide => {
            Ok(write!(stdout().lock(), "{}", create_table(images, format).render())?)
        }
    }
}

fn create_table(images: Vec<ListedImage>, format: Format) -> Table {
    let wide = format == Format::Wide;
    let headers: &[&str] =
        if wide { &["NAME", "TAG", "SIZE", "PLATFORMS", "DIGEST"] } else { &["NAME", "TAG"] };
    let mut table = Table::new(headers);
    for image in images {
        let mut row = vec![image.name, image.tag];
        if wide {
            row.extend([
                image.size.map_or_else(String::new, format_bytes),
                image.platforms.join(","),
                image.digest.unwrap_or_default(),
            ]);
        }
        table.add_row(row);
    }
    table
}
