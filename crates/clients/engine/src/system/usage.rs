//! `GET /system/df`: disk usage of images, containers, volumes and the build cache.

use std::{collections::BTreeMap, sync::Arc};

use http::StatusCode;
use serde_json::{Value, json};
use wharf_proto::v1::{self, ImageDetails};

use super::measure_disk_usage;
use crate::{
    call::Call,
    containers::{self, Container},
    engine::Engine,
    error::ApiError,
    images,
    reply::{self, Reply},
    version::ApiVersion,
    volumes,
};

/// Types of objects that clients can select.
const TYPES: [&str; 4] = ["build-cache", "container", "image", "volume"];

pub(super) async fn usage(engine: &Arc<Engine>, call: &Call) -> Reply {
    let types: Vec<&str> = call.params("type").collect();
    if let Some(unknown) = types.iter().find(|name| !TYPES.contains(name)) {
        return Err(ApiError::invalid(format!("unknown object type: {unknown}")));
    }
    let is_selected = |name: &str| types.is_empty() || types.contains(&name);
    let containers = containers::list(engine).await?;
    let needs_sizes = ["build-cache", "container", "volume"].into_iter().any(is_selected);
    // Measuring takes long, and only the sizes of images are known without it.
    let measured = if needs_sizes { measure_disk_usage(engine).await? } else { Default::default() };
    let mut usage = json!({});
    if is_selected("image") {
        let all = images::list(engine).await?;
        usage["LayersSize"] = json!(sum_layer_sizes(&all));
        usage["Images"] = describe_images(&all, &containers, call.version);
    }
    if is_selected("container") {
        engine.load_mountpoints(containers::list_nodes_with_volumes(&containers)).await;
        let describe = |container: &Container| {
            describe_container(engine, container, measured.tasks.get(&container.task.id).copied())
        };
        usage["Containers"] = containers.iter().map(describe).collect();
    }
    if is_selected("volume") {
        let all = volumes::read(engine).await?;
        let add_usage = |(volume, mut described): (&v1::Volume, Value)| {
            // -1 means that the size is unknown.
            let size = measured
                .volumes
                .get(&volume.name)
                .map_or(-1, |size| i64::try_from(*size).unwrap_or(i64::MAX));
            described["UsageData"] = json!({ "Size": size, "RefCount": volume.used_by.len() });
            described
        };
        usage["Volumes"] = all.iter().zip(volumes::describe_all(engine, &all).await).map(add_usage).collect();
    }
    if is_selected("build-cache") {
        usage["BuildCache"] = describe_build_cache(measured.build_cache);
    }
    reply::json(StatusCode::OK, &usage)
}

/// Returns the total size of the images. A layer that several images share counts once.
fn sum_layer_sizes(all: &[ImageDetails]) -> u64 {
    let sizes: BTreeMap<&String, u64> =
        all.iter().flat_map(|image| image.layers.iter().zip(image.layer_sizes.iter().copied())).collect();
    sizes.values().sum()
}

/// Describes images as in a list, and adds the size of their shared layers and the number of their
/// containers.
fn describe_images(all: &[ImageDetails], containers: &[Container], version: ApiVersion) -> Value {
    let mut uses_by_layer: BTreeMap<&String, u32> = BTreeMap::new();
    for layer in all.iter().flat_map(|image| &image.layers) {
        *uses_by_layer.entry(layer).or_default() += 1;
    }
    let users = images::list_image_users(containers);
    let describe = |image: &ImageDetails| {
        let sizes = image.layers.iter().zip(&image.layer_sizes);
        let shared: u64 = sizes.filter(|(layer, _)| uses_by_layer[*layer] > 1).map(|(_, size)| *size).sum();
        let mut described = images::summarize(image, &users, version);
        described["SharedSize"] = json!(shared);
        described["Containers"] = json!(images::find_containers_using(image, &users).count());
        described
    };
    all.iter().map(describe).collect()
}

fn describe_container(engine: &Engine, container: &Container, size: Option<u64>) -> Value {
    let mut described = containers::summarize(container, &engine.mountpoints, crate::times::now());
    described.size_rw = Some(size.unwrap_or(0));
    json!(described)
}

/// Describes the build cache as a single record, because its parts have no meaning for users.
fn describe_build_cache(size: u64) -> Value {
    if size == 0 {
        return json!([]);
    }
    json!([{
        "ID": "wharf",
        "Type": "regular",
        "Description": "build contexts and caches",
        "InUse": false,
        "Shared": false,
        "Size": size,
        "CreatedAt": crate::times::UNSET,
        "LastUsedAt": null,
        "UsageCount": 0,
    }])
}
