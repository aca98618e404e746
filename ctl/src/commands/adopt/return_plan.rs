//! Finds out what a return to Docker does to the data, so that the user knows it before the question.

use super::records::{Adoption, Part};
use crate::{
    failure::{Failure, Result},
    output::advise_wharf,
};
use std::path::Path;
use wharf_model::{expand::may_expand_to, format_slot_volume_name};
use wharf_proto::v1::{
    AdoptedVolume, AdoptionPhase, Mount, Service, ServiceSpec, Volume, VolumeMount, VolumeSpec, mount::Kind,
};
use wharf_units::text::clean_output_line;

/// Length of the name that Docker gives an anonymous volume.
const ANONYMOUS_NAME_LENGTH: usize = 64;
/// Option with the path of a directory that is used in place.
const DEVICE_OPTION: &str = "device";

/// An adoption, with all services and volumes that the cluster has now.
pub(super) struct ReturnPlan<'a> {
    pub(super) adoption: &'a Adoption,
    pub(super) services: &'a [Service],
    pub(super) volumes: &'a [Volume],
}

/// Service as it was adopted.
struct Adopted<'a> {
    stack: &'a str,
    name: &'a str,
    mounts: &'a [Mount],
}

impl Adopted<'_> {
    fn format_name(&self) -> String {
        format!("{}/{}", self.stack, self.name)
    }
}

impl ReturnPlan<'_> {
    /// Returns a sentence on each volume.
    pub(super) fn describe_volumes(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut replaces_data = false;
        for (part, copy) in self.list_copies() {
            let (source, node, target) = (self.describe_source(copy), &part.node, &copy.target);
            lines.push(if !is_with_wharf(part, copy) {
                format!("{source} on {node} has the newest data already")
            } else if self.has_data(target) {
                replaces_data = true;
                format!("{source} on {node} gets the data of {target}")
            } else {
                format!(
                    "{target} no longer exists, so {source} on {node} continues with its data from before \
                     the adoption"
                )
            });
        }
        if replaces_data {
            lines.push(
                "Docker's former data stays beside them. Wharf's copies go, with their snapshots.".to_owned(),
            );
        }
        for volume in self.volumes {
            let is_own = self.adoption.has_project(&volume.stack) && !volume.removing;
            let has_same_data = is_in_place(self.adoption, volume)
                || is_unwritten_upload(volume)
                || is_of_plugin(self.adoption, volume);
            if is_own && !has_same_data && !self.is_copy(&volume.name) {
                lines.push(format!("{} stays in Wharf, and Docker does not get its data.", volume.name));
            }
        }
        lines
    }

    /// Fails if a volume is not on the node whose Docker needs its data.
    pub(super) fn check_places(&self) -> Result<()> {
        for (part, copy) in self.list_copies() {
            let (name, node) = (&copy.target, &part.node);
            let Some(volume) = self.find_volume(name).filter(|_| is_with_wharf(part, copy)) else { continue };
            if !volume.moving_to.is_empty() {
                let other = &volume.moving_to;
                return refuse(&format!("volume {name} is moving to {other}; wait until it has arrived"));
            }
            let Some(home) = volume.homes.first() else { continue };
            if volume.homes.iter().any(|home| home.node == *node) {
                continue;
            }
            // A volume with a standby moves only to that node.
            let before = if volume.standby.as_ref().is_some_and(|standby| standby.node != *node) {
                "apply its stack without x-wharf-standby, and then"
            } else {
                "first"
            };
            return refuse(&format!(
                "volume {name} is on {}, but Docker needs its data on {node}; {before} run: {}",
                home.node,
                advise_wharf(["volume", "move", name, "--to", node])
            ));
        }
        Ok(())
    }

    /// Fails if a service now writes to another place than the one whose data Docker would get.
    pub(super) fn check_mounts(&self) -> Result<()> {
        for adopted in self.list_adopted() {
            let Some(service) = self.find_service(&adopted) else { continue };
            let mounts = service.spec.as_ref().map(list_mounts).unwrap_or_default();
            // A service can have had a copy without a mount, at a `VOLUME` of its image.
            for new in mounts.iter().filter(|new| adopted.mounts.iter().all(|old| old.target != new.target)) {
                let usual =
                    format_slot_volume_name(adopted.stack, adopted.name, &new.target, /* slot */ "1");
                let other = match &new.kind {
                    Some(Kind::Directory(directory)) => Some(directory.volume.as_str()),
                    _ => find_written_source(new).filter(|source| !is_named(source, &usual)),
                };
                if let Some(other) = other
                    && self.is_copy(&usual)
                {
                    return refuse_other_data(service, other, &new.target, &usual);
                }
            }
            for old in adopted.mounts {
                let Some(source) = find_written_source(old) else { continue };
                let other = match mounts.iter().find(|new| Path::new(&new.target) == Path::new(&old.target)) {
                    Some(new) => self.find_other_source(old, new),
                    None => self.find_other_image_volume(&adopted, &old.target),
                };
                if let Some(other) = other {
                    return refuse_other_data(service, &other, &old.target, source);
                }
            }
        }
        Ok(())
    }

    /// Returns the services that were removed, but whose data is still there. Nothing tells which image has
    /// written it last.
    pub(super) fn list_removed_writers(&self) -> Vec<String> {
        let has_data = |mount: &Mount| match (&mount.kind, find_written_source(mount)) {
            (Some(Kind::Volume(_)), Some(pattern)) => (self.volumes.iter())
                .any(|volume| is_named(pattern, &volume.name) && self.has_data(&volume.name)),
            (_, source) => source.is_some(),
        };
        let has_image_volume = |adopted: &Adopted<'_>| {
            let prefix = format!("{}_{}_", adopted.stack, adopted.name);
            self.list_copies()
                .iter()
                .any(|(_, copy)| copy.target.starts_with(&prefix) && self.has_data(&copy.target))
        };
        let mut removed = self.list_adopted();
        removed.retain(|adopted| {
            self.find_service(adopted).is_none()
                && (adopted.mounts.iter().any(has_data) || has_image_volume(adopted))
        });
        // A cluster that was restored without the adoption does not know its services.
        let unknown = self.adoption.list_specs().into_iter().filter(|spec| spec.services.is_empty());
        removed.iter().map(Adopted::format_name).chain(unknown.map(|spec| spec.name.clone())).collect()
    }

    /// Returns the source of `new`, if it has other data than that of `old`.
    fn find_other_source(&self, old: &Mount, new: &Mount) -> Option<String> {
        match (old.kind.as_ref()?, new.kind.as_ref()?) {
            (Kind::Volume(old), Kind::Volume(new)) if old.name == new.name => (old.subpath != new.subpath)
                .then(|| format!("another subpath of {}", new.name.as_deref().unwrap_or_default())),
            (Kind::Bind(old), Kind::Bind(new)) if Path::new(&old.source) == Path::new(&new.source) => None,
            (Kind::Bind(old), Kind::Directory(new)) => {
                let volume = self.find_volume(&new.volume);
                let is_at_source = |path: &str| Path::new(path).join(&new.subpath) == Path::new(&old.source);
                let is_same = volume.and_then(find_device).is_some_and(is_at_source)
                    || volume.is_some_and(is_unwritten_upload);
                (!is_same).then(|| new.volume.clone())
            }
            (_, Kind::Directory(new)) => Some(new.volume.clone()),
            (_, Kind::Volume(new)) => new.name.clone(),
            (_, Kind::Bind(new)) => Some(new.source.clone()),
            (_, Kind::Tmpfs(_) | Kind::Project(_)) => None,
        }
    }

    /// Returns the volume that a service has for its image's `VOLUME` at `path`, unless Docker gets its data.
    fn find_other_image_volume(&self, adopted: &Adopted<'_>, path: &str) -> Option<String> {
        let prefix = format_slot_volume_name(adopted.stack, adopted.name, path, /* slot */ "");
        let user = adopted.format_name();
        let other = self.volumes.iter().find(|volume| {
            let slot = volume.name.strip_prefix(&prefix).unwrap_or_default();
            slot.starts_with(|first: char| first.is_ascii_digit())
                && volume.used_by.contains(&user)
                && !self.is_copy(&volume.name)
        });
        other.map(|volume| volume.name.clone())
    }

    /// Names Docker's side of a volume.
    fn describe_source(&self, copy: &AdoptedVolume) -> String {
        let source = &copy.source;
        if source.len() != ANONYMOUS_NAME_LENGTH || !source.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return source.clone();
        }
        let mut users = Vec::new();
        for adopted in self.list_adopted() {
            for mount in adopted.mounts {
                if let Some(Kind::Volume(VolumeMount { name: Some(pattern), .. })) = &mount.kind
                    && is_named(pattern, &copy.target)
                {
                    users.push((pattern.len(), format!("of {} at {}", adopted.format_name(), mount.target)));
                }
            }
        }
        // The pattern of `/data` also matches the volumes of `/data-old`.
        let place = users.into_iter().max().map_or_else(|| format!("{source:.12}"), |(_, place)| place);
        format!("the anonymous volume {place}")
    }

    fn list_adopted(&self) -> Vec<Adopted<'_>> {
        let mut adopted = Vec::new();
        for spec in self.adoption.list_specs() {
            for (name, service) in &spec.services {
                adopted.push(Adopted { stack: &spec.name, name, mounts: list_mounts(service) });
            }
        }
        adopted
    }

    fn list_copies(&self) -> Vec<(&Part, &AdoptedVolume)> {
        let parts = self.adoption.parts.iter();
        parts.flat_map(|part| part.record.volumes.iter().map(move |copy| (part, copy))).collect()
    }

    fn is_copy(&self, name: &str) -> bool {
        self.list_copies().iter().any(|(_, copy)| copy.target == name)
    }

    fn find_service(&self, adopted: &Adopted<'_>) -> Option<&Service> {
        let name = adopted.format_name();
        self.services.iter().find(|service| service.name == name)
    }

    fn find_volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == name && !volume.removing)
    }

    fn has_data(&self, name: &str) -> bool {
        self.find_volume(name).is_some_and(|volume| !volume.homes.is_empty() || !volume.copies.is_empty())
    }
}

fn refuse(reason: &str) -> Result<()> {
    Err(Failure::failed(clean_output_line(reason)))
}

fn refuse_other_data(service: &Service, other: &str, target: &str, source: &str) -> Result<()> {
    refuse(&format!(
        "{} now has the data of {other} at {target}, but Docker would continue with that of {source}; first \
         copy what you need to the latter, and mount it there again",
        service.name
    ))
}

/// Returns whether Wharf's copy of a volume may be newer than Docker's.
fn is_with_wharf(part: &Part, copy: &AdoptedVolume) -> bool {
    part.record.phase() >= AdoptionPhase::Delivered && !copy.is_returned
}

fn is_named(pattern: &str, volume: &str) -> bool {
    may_expand_to(pattern, volume, /* allow_empty */ false)
}

pub(super) fn list_mounts(spec: &ServiceSpec) -> &[Mount] {
    let container = spec.template.as_ref().and_then(|template| template.container.as_ref());
    container.map(|container| container.mounts.as_slice()).unwrap_or_default()
}

/// Returns the volume or the path in which a mount lets its container keep data.
fn find_written_source(mount: &Mount) -> Option<&str> {
    match mount.kind.as_ref().filter(|_| !mount.read_only)? {
        Kind::Volume(volume) => volume.name.as_deref(),
        Kind::Bind(bind) if !bind.source.ends_with("/docker.sock") => Some(bind.source.as_str()),
        _ => None,
    }
}

/// Returns the path of a volume that only stands for a directory of its node.
fn find_device(volume: &Volume) -> Option<&str> {
    let spec = volume.spec.as_ref().filter(|spec| spec.directory.is_some())?;
    spec.options.get(DEVICE_OPTION).map(String::as_str)
}

/// Returns whether a volume has only the files of its project, such as a `./Caddyfile` without `:ro`.
pub(super) fn is_unwritten_upload(volume: &Volume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.directory.is_some())
        && !volume.is_written
        && volume.homes.is_empty()
        && volume.copies.is_empty()
}

/// Returns whether a volume only mounts what Docker has mounted too, so that its removal deletes no data.
pub(super) fn is_in_place(adoption: &Adoption, volume: &Volume) -> bool {
    let is_mount = |spec: &VolumeSpec| spec.driver.is_empty() && spec.options.contains_key(DEVICE_OPTION);
    find_device(volume).is_some() || find_unchanged_spec(adoption, volume).is_some_and(is_mount)
}

/// Returns whether a plugin keeps the data of a volume for Docker too. Its removal would delete that data.
pub(super) fn is_of_plugin(adoption: &Adoption, volume: &Volume) -> bool {
    find_unchanged_spec(adoption, volume).is_some_and(|spec| !spec.driver.is_empty())
}

/// Returns the settings of a volume, if it has the driver and the options with which it was adopted.
fn find_unchanged_spec<'a>(adoption: &Adoption, volume: &'a Volume) -> Option<&'a VolumeSpec> {
    let spec = volume.spec.as_ref()?;
    let mut adopted = adoption.list_specs().into_iter().filter_map(|stack| stack.volumes.get(&volume.name));
    adopted.any(|old| old.driver == spec.driver && old.options == spec.options).then_some(spec)
}

#[cfg(test)]
mod tests {
    use super::super::records::{Intent, Place};
    use super::*;
    use std::collections::BTreeSet;
    use wharf_proto::v1::{
        AdoptionRecord, ContainerSpec, StackSpec, StandbyStatus, TaskTemplate, VolumeHome,
    };

    const PATTERN: &str = "an_r_data-{{.Task.Slot}}";
    const COPY: &str = "an_r_data-1";

    fn create_spec(volume: Option<&str>) -> ServiceSpec {
        let mount = volume.map(|name| Mount {
            target: "/data".to_owned(),
            kind: Some(Kind::Volume(VolumeMount { name: Some(name.to_owned()), ..VolumeMount::default() })),
            ..Mount::default()
        });
        let container = Some(ContainerSpec { mounts: Vec::from_iter(mount), ..ContainerSpec::default() });
        let template = Some(TaskTemplate { container, ..TaskTemplate::default() });
        ServiceSpec { template, ..ServiceSpec::default() }
    }

    fn create_volume(name: &str, node: &str) -> Volume {
        Volume {
            name: name.to_owned(),
            stack: "an".to_owned(),
            homes: vec![VolumeHome { node: node.to_owned(), ..VolumeHome::default() }],
            used_by: vec!["an/r".to_owned()],
            ..Volume::default()
        }
    }

    fn create_adoption() -> Adoption {
        let copy =
            AdoptedVolume { source: "a".repeat(64), target: COPY.to_owned(), ..AdoptedVolume::default() };
        let mut record = AdoptionRecord { volumes: vec![copy], ..AdoptionRecord::default() };
        record.set_phase(AdoptionPhase::Adopted);
        let services = [("r".to_owned(), create_spec(Some(PATTERN)))].into();
        let spec = Some(StackSpec { name: "an".to_owned(), services, ..StackSpec::default() });
        let places = vec![Place { node: "a1".to_owned(), name: "an".to_owned() }];
        Adoption {
            parts: vec![Part { node: "a1".to_owned(), record, spec }],
            intent: Intent { places, ..Intent::default() },
            silent_nodes: BTreeSet::new(),
        }
    }

    #[test]
    fn other_data_at_an_adopted_path_is_refused() {
        let adoption = create_adoption();
        let check = |mounted: Option<&str>, used: &str| {
            let spec = Some(create_spec(mounted));
            let services = [Service { name: "an/r".to_owned(), spec, ..Service::default() }];
            let volumes = [create_volume(used, "a1")];
            let plan = ReturnPlan { adoption: &adoption, services: &services, volumes: &volumes };
            plan.check_mounts().err().map(|failure| failure.message).unwrap_or_default()
        };
        assert_eq!(check(Some(PATTERN), COPY), "");
        assert_eq!(check(None, COPY), "");
        assert!(check(Some("an_new"), "an_new").starts_with("an/r now has the data of an_new at /data"));
        assert!(check(None, "an_r_data-1.7").starts_with("an/r now has the data of an_r_data-1.7 at /data"));
    }

    #[test]
    fn a_copy_at_the_volume_of_an_image_is_guarded_like_a_mounted_one() {
        let mut adoption = create_adoption();
        adoption.parts[0].spec.as_mut().unwrap().services.insert("r".to_owned(), create_spec(None));
        let volumes = [create_volume(COPY, "a1")];
        for (mounted, is_same) in [(None, true), (Some(PATTERN), true), (Some("an_new"), false)] {
            let services =
                [Service { name: "an/r".to_owned(), spec: Some(create_spec(mounted)), ..Service::default() }];
            let plan = ReturnPlan { adoption: &adoption, services: &services, volumes: &volumes };
            assert_eq!(plan.check_mounts().is_ok(), is_same, "{mounted:?}");
        }
        let plan = ReturnPlan { adoption: &adoption, services: &[], volumes: &volumes };
        assert_eq!(plan.list_removed_writers(), ["an/r"]);
    }

    #[test]
    fn a_volume_that_binds_a_directory_keeps_its_data_for_docker() {
        let bind = |path: &str| {
            let options =
                [("o", "bind"), ("device", path)].map(|(key, value)| (key.to_owned(), value.to_owned()));
            VolumeSpec { options: options.into(), ..VolumeSpec::default() }
        };
        let mut adoption = create_adoption();
        adoption.parts[0].spec.as_mut().unwrap().volumes.insert("an_db".to_owned(), bind("/srv/db"));
        for (path, is_same) in [("/srv/db", true), ("/srv/other", false)] {
            let volumes = [Volume { spec: Some(bind(path)), ..create_volume("an_db", "a1") }];
            let lines =
                ReturnPlan { adoption: &adoption, services: &[], volumes: &volumes }.describe_volumes();
            assert_eq!(
                lines.iter().any(|line| line.starts_with("an_db stays in Wharf")),
                !is_same,
                "{lines:?}"
            );
            assert_eq!(is_in_place(&adoption, &volumes[0]), is_same);
        }
    }

    #[test]
    fn the_plan_tells_where_the_data_is() {
        let adoption = create_adoption();
        let plan = ReturnPlan { adoption: &adoption, services: &[], volumes: &[] };
        assert!(plan.describe_volumes()[0].starts_with("an_r_data-1 no longer exists"));
        assert!(plan.list_removed_writers().is_empty());

        let mut volumes = [create_volume(COPY, "a2"), create_volume("an_new", "a1")];
        let plan = ReturnPlan { adoption: &adoption, services: &[], volumes: &volumes };
        let lines = plan.describe_volumes();
        assert_eq!(lines[0], "the anonymous volume of an/r at /data on a1 gets the data of an_r_data-1");
        assert!(lines[2].starts_with("an_new stays in Wharf"), "{lines:?}");
        assert_eq!(plan.list_removed_writers(), ["an/r"]);
        let message = plan.check_places().unwrap_err().message;
        assert!(message.contains("first run: wharf volume move an_r_data-1 --to a1"), "{message}");

        volumes[0].standby =
            Some(Box::new(StandbyStatus { node: "a3".to_owned(), ..StandbyStatus::default() }));
        let plan = ReturnPlan { adoption: &adoption, services: &[], volumes: &volumes };
        assert!(plan.check_places().unwrap_err().message.contains("without x-wharf-standby"));
    }
}
