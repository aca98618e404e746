//! Conversion of stacks, with checks of the references between their services.

use super::{Invalid, check_network_name, convert_network_spec, files, namespaces, volumes};
use crate::{limits, v1};
use std::collections::BTreeMap;
use wharf_model::{FileKind, FileSpec, ServiceSpec, StackSpec, VolumeSpec, expand::has_placeholder};

impl TryFrom<v1::StackSpec> for StackSpec {
    type Error = Invalid;

    fn try_from(message: v1::StackSpec) -> Result<Self, Invalid> {
        limits::check_name("name", &message.name)?;
        if message.services.len() > limits::MAX_SERVICES {
            let reason = format!(
                "has {} services; at most {} are allowed",
                message.services.len(),
                limits::MAX_SERVICES
            );
            return Err(Invalid::new("services", reason));
        }
        limits::check_count("volumes", message.volumes.len())?;
        let mut services: BTreeMap<String, ServiceSpec> = message
            .services
            .into_iter()
            .map(|(name, service)| {
                limits::check_name("services", &name)?;
                let service =
                    service.try_into().map_err(|error: Invalid| error.within(&format!("services.{name}")))?;
                Ok((name, service))
            })
            .collect::<Result<_, Invalid>>()?;
        namespaces::check_namespaces(&mut services)?;
        check_dependencies(&services)?;
        let volumes = message
            .volumes
            .into_iter()
            .map(|(name, volume)| {
                if !has_placeholder(&name) {
                    limits::check_long_name("volumes", &name)?;
                } else if volume.backup.is_some() && volume.options.is_empty() && volume.standby.is_none() {
                    volumes::check_volume_source(&name)?;
                } else {
                    return Err(Invalid::new("volumes", "a name with placeholders can only have backups"));
                }
                let volume = volumes::convert_volume_spec(volume)
                    .map_err(|error| error.within(&format!("volumes.{name}")))?;
                Ok((name, volume))
            })
            .collect::<Result<_, Invalid>>()?;
        check_standby_sizes(&services, &volumes)?;
        limits::check_count("networks", message.networks.len())?;
        let networks = message.networks.into_iter().map(|(name, network)| {
            check_network_name(&name)?;
            let network =
                convert_network_spec(network).map_err(|error| error.within(&format!("networks.{name}")))?;
            Ok((name, network))
        });
        Ok(StackSpec {
            networks: networks.collect::<Result<_, Invalid>>()?,
            name: message.name,
            services,
            volumes,
            secrets: convert_files(FileKind::Secret, message.secrets)?,
            configs: convert_files(FileKind::Config, message.configs)?,
            // This is the version of the uploaded Compose project, which the leader sets when it stores the
            // project.
            project: String::new(),
            started: Vec::new(),
            hides_pins: false,
            is_update: false,
        })
    }
}

fn convert_files(
    kind: FileKind,
    messages: BTreeMap<String, v1::FileSpec>,
) -> Result<BTreeMap<String, FileSpec>, Invalid> {
    limits::check_count(&format!("{kind}s"), messages.len())?;
    let checked = messages.into_iter().map(|(name, message)| {
        files::check_file_name(kind, &name)?;
        let file = files::convert_file_spec(kind, message)
            .map_err(|error| error.within(&format!("{kind}s.{name}")))?;
        Ok((name, file))
    });
    checked.collect()
}

/// Rejects a service whose volumes with a standby (a copy on another node, for a failover) mix limited and
/// unlimited sizes. These volumes fail over together and share a single limit, so no node could enforce the
/// mix.
fn check_standby_sizes(
    services: &BTreeMap<String, ServiceSpec>,
    volumes: &BTreeMap<String, VolumeSpec>,
) -> Result<(), Invalid> {
    let is_limited = |spec: &VolumeSpec| spec.standby.is_some() && spec.size_limit().is_some();
    let is_unlimited = |spec: &VolumeSpec| spec.standby.is_some() && spec.size_limit().is_none();
    for service in services.values() {
        let container = &service.template.container;
        let limited = container.volume_names().find(|name| volumes.get(*name).is_some_and(is_limited));
        let unlimited = container.volume_names().find(|name| volumes.get(*name).is_some_and(is_unlimited));
        if let (Some(limited), Some(unlimited)) = (limited, unlimited) {
            let reason = format!(
                "{limited} has a size and {unlimited} has none, but they fail over together and share \
                 their space; give both a size, or neither"
            );
            return Err(Invalid::new("volumes", reason));
        }
    }
    Ok(())
}

/// Rejects services that wait for one another, because none of them would ever start.
fn check_dependencies(services: &BTreeMap<String, ServiceSpec>) -> Result<(), Invalid> {
    // `waiting` maps each service to its dependencies within the stack. Each round removes the services whose
    // dependencies have all been removed. What remains is in a cycle, or waits for one.
    let mut waiting: BTreeMap<&str, Vec<&str>> = services
        .iter()
        .map(|(name, service)| {
            let dependencies = service.depends_on.keys().map(String::as_str);
            (name.as_str(), dependencies.filter(|other| services.contains_key(*other)).collect())
        })
        .collect();
    loop {
        let ready: Vec<&str> = waiting
            .iter()
            .filter(|(_, dependencies)| dependencies.iter().all(|other| !waiting.contains_key(other)))
            .map(|(name, _)| *name)
            .collect();
        if ready.is_empty() {
            break;
        }
        for name in ready {
            waiting.remove(name);
        }
    }
    if waiting.is_empty() {
        return Ok(());
    }
    // Only a few names are listed, to keep the message short.
    let names: Vec<&str> = waiting.keys().take(8).copied().collect();
    Err(Invalid::new("depends_on", format!("services wait for one another: {}", names.join(", "))))
}

impl From<&StackSpec> for v1::StackSpec {
    fn from(stack: &StackSpec) -> Self {
        let to_messages = |files: &BTreeMap<String, FileSpec>| {
            files.iter().map(|(name, file)| (name.clone(), file.into())).collect()
        };
        v1::StackSpec {
            name: stack.name.clone(),
            services: stack.services.iter().map(|(name, service)| (name.clone(), service.into())).collect(),
            volumes: stack.volumes.iter().map(|(name, volume)| (name.clone(), volume.into())).collect(),
            secrets: to_messages(&stack.secrets),
            configs: to_messages(&stack.configs),
            // The model has only the version of the Compose project, not its files.
            project: None,
            skips_point: false,
            tells_pins: !stack.hides_pins,
            networks: stack.networks.iter().map(|(name, network)| (name.clone(), network.into())).collect(),
        }
    }
}

impl From<&VolumeSpec> for v1::VolumeSpec {
    fn from(volume: &VolumeSpec) -> Self {
        v1::VolumeSpec {
            labels: volume.labels.clone(),
            external: volume.external,
            options: volume.options.clone(),
            driver: volume.driver.clone(),
            csi: volume.csi.as_deref().map(Into::into),
            backup: volume.backup.as_deref().map(Into::into),
            standby: volume.standby.map(Into::into),
            directory: volume.directory.as_deref().map(Into::into),
        }
    }
}
