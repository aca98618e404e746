//! One round of the leader's automatic image updates. The decisions are Wharf's own, without its backups.

use crate::cluster::Cluster;
use anyhow::Result;
use wharf_leader::{
    data_effects::{apply_command, list_data_effects, list_images_to_read},
    image_updates::{create_update, find_data_obstacle, find_due_image, is_new_image, list_names_to_check},
};
use wharf_model::{ImageCheckResult, ImageFindings, ids::ServiceId};
use wharf_replicated::{command::Command, update_policy::find_policy};

/// Checks each service that follows its tag, and updates it if a new image is due. Returns the output.
pub fn update_all(cluster: &Cluster) -> Result<String> {
    let services = Vec::from_iter(cluster.control.state().services().map(|service| service.id));
    let mut output = String::new();
    for id in services {
        record_new_images(cluster, id)?;
        output.extend(update_if_due(cluster, id)?);
    }
    Ok(output)
}

fn record_new_images(cluster: &Cluster, id: ServiceId) -> Result<()> {
    let state = cluster.control.state();
    let Some(service) = state.service(id).filter(|service| !service.removing) else { return Ok(()) };
    let Some(policy) = find_policy(&state, &service.spec) else { return Ok(()) };
    let resolve = |name: String| Some(format!("{name}@{}", cluster.registry.find(&name)?.0));
    let offered = list_names_to_check(service, &policy, /* tags */ &[]).into_iter().filter_map(resolve);
    let images = offered.filter(|image| is_new_image(service, &policy, image)).collect();
    let news = ImageCheckResult::Examined(Box::new(ImageFindings { images, ..ImageFindings::default() }));
    Ok(cluster.control.execute(Command::RecordImageNews { service: id, version: service.version, news })?)
}

fn update_if_due(cluster: &Cluster, id: ServiceId) -> Result<Option<String>> {
    let state = cluster.control.state();
    let Some(service) = state.service(id) else { return Ok(None) };
    let Some(image) = find_due_image(&state, service, cluster.control.now()) else { return Ok(None) };
    let update = create_update(&state, service, &image)?;
    let (after, stack) = (apply_command(&state, &update)?, &service.name.stack);
    let read = |image: String| cluster.registry.find(&image).map(|(_, found)| (image, found.volumes));
    let declared = list_images_to_read(&state, &after, stack).into_iter().filter_map(read).collect();
    let effects = list_data_effects(&state, &after, stack, &declared);
    let (command, outcome) = match find_data_obstacle(&state, &effects, stack, &declared) {
        Some(news) => (Command::RecordImageNews { service: id, version: service.version, news }, "stops"),
        None => (update, "begins"),
    };
    cluster.control.execute(command)?;
    Ok(Some(format!("the update of {} {outcome}\n", service.name)))
}
