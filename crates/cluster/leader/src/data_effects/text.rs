//! The words for an effect on data.

use super::{DataEffect, EffectKind};
use wharf_model::{DataId, DataRecord, ServiceName, strip_digest, strip_registry};
use wharf_replicated::state::State;
use wharf_units::text::{escape_value, quote_word};

impl EffectKind {
    /// Returns the name of the kind in messages and in JSON.
    #[must_use]
    pub fn to_keyword(&self) -> &'static str {
        match self {
            EffectKind::Deleted => "deleted",
            EffectKind::OwnFilesDeleted { .. } => "own-files-deleted",
            EffectKind::VolumeMoved { .. } => "volume-moved",
            EffectKind::VolumeCovers { .. } | EffectKind::MountCovers { .. } => "volume-covers",
            EffectKind::OtherData { .. } | EffectKind::EarlierData { .. } => "other-data",
            EffectKind::OtherTarget { .. } | EffectKind::AboveFiles { .. } => "other-target",
            EffectKind::MajorVersion(_) => "major-version",
            EffectKind::LeftBehind { .. } => "left-behind",
            EffectKind::LeftOnNodes | EffectKind::LeftByReplicas { .. } => "left-on-nodes",
            EffectKind::OtherNode { .. } => "other-node",
            EffectKind::OtherStack { .. } => "other-stack",
            EffectKind::BackupEnds => "backup-ends",
            EffectKind::StandbyEnds => "standby-ends",
            EffectKind::AnotherWriter { .. } => "another-writer",
            EffectKind::TakenOver { .. } => "taken-over",
            EffectKind::MoreTasks { .. } => "more-tasks",
            EffectKind::UnreadImage { .. } => "unread-image",
            EffectKind::AnotherImage { .. } => "another-image",
        }
    }

    /// Returns the path in the container, if the effect is about one.
    #[must_use]
    pub fn find_target(&self) -> Option<&str> {
        match self {
            EffectKind::VolumeMoved { target, .. }
            | EffectKind::OwnFilesDeleted { target }
            | EffectKind::VolumeCovers { target }
            | EffectKind::MountCovers { target, .. }
            | EffectKind::AboveFiles { target }
            | EffectKind::OtherData { target, .. }
            | EffectKind::OtherTarget { target, .. }
            | EffectKind::LeftBehind { target }
            | EffectKind::LeftByReplicas { target }
            | EffectKind::EarlierData { target }
            | EffectKind::OtherNode { target, .. }
            | EffectKind::OtherStack { target, .. }
            | EffectKind::UnreadImage { target } => Some(target),
            _ => None,
        }
    }
}

impl DataEffect {
    /// Returns the effect in words that follow the name of its service. `state` is that before the change.
    /// Other services are named only if `is_readable` selects their stacks.
    #[must_use]
    pub fn describe(&self, state: &State, is_readable: &dyn Fn(&str) -> bool) -> String {
        let data = escape_value(&self.data.to_string());
        let target = escape_value(self.kind.find_target().unwrap_or_default());
        let behind = format!("its data in {target} stays behind in {data}");
        let name_other = |other: &ServiceName| {
            if is_readable(&other.stack) {
                other.to_string()
            } else {
                "a service of another stack".to_owned()
            }
        };
        match &self.kind {
            EffectKind::Deleted => format!("{data} is deleted with its data"),
            EffectKind::OwnFilesDeleted { target: path } => describe_own_files(state, &self.service, path),
            EffectKind::VolumeMoved { new_target: Some(new), .. } => format!(
                "{behind}, and it starts empty, because the new image keeps its data in {}; to keep the data, {} \
                 where that image expects it",
                escape_value(new),
                self.advise_mount(state)
            ),
            EffectKind::VolumeMoved { new_target: None, .. } => format!(
                "{behind}, because the new image no longer declares that path; to keep the data, {} there",
                self.advise_mount(state)
            ),
            EffectKind::MountCovers { cover: Some(cover), .. } => format!(
                "a new mount hides what {data} has in {target}, and it {} there; if it needs those files, copy \
                 them first",
                describe_replacement(state, Some(cover))
            ),
            EffectKind::MountCovers { cover: None, .. } => format!(
                "a new mount hides what {data} has in {target}, and it starts empty there each time; if it needs \
                 those files, remove that mount"
            ),
            EffectKind::VolumeCovers { .. } => format!(
                "{behind}, and it starts empty there, because the new image declares that path; to keep the data, \
                 give that subdirectory a mount of its own"
            ),
            EffectKind::AboveFiles { .. } => format!(
                "it finds no data in {target}, because {data} has its files in the subdirectory content; to mount \
                 them, add \"volume: {{subpath: content}}\" in the long syntax of the mount"
            ),
            EffectKind::MajorVersion(upgrade) => upgrade.to_string(),
            EffectKind::OtherData { replacement: Some(other), .. } if *other == self.data => {
                format!(
                    "{behind}, and it gets another part of it; to keep the data, mount the earlier part there"
                )
            }
            EffectKind::OtherTarget { new_target, .. } => format!(
                "it no longer has the data of {data} in {target}, but in {}; it starts empty, unless its program \
                 looks there",
                escape_value(new_target)
            ),
            EffectKind::OtherData { replacement, .. } => {
                let found = describe_replacement(state, replacement.as_ref());
                format!("{behind}, and it {found}; to keep the data, {} there", self.advise_mount(state))
            }
            EffectKind::LeftBehind { .. } => format!(
                "{behind}, which no service writes any more; to go on using it, {}",
                self.advise_mount(state)
            ),
            EffectKind::LeftOnNodes => {
                "what its tasks have written to a VOLUME of their image stays behind on their nodes"
                    .to_owned()
            }
            EffectKind::LeftByReplicas { .. } => format!(
                "its tasks start without what earlier ones have left in {target}, such as {data}; to give each \
                 slot its data, add {target} to the service's volumes"
            ),
            EffectKind::EarlierData { .. } => format!(
                "it gets the older data of {data} in {target}, and not the files that it had there last; to start \
                 with the image's files, delete that volume first"
            ),
            EffectKind::OtherNode { node, .. } => {
                let homes = state.find_data(&self.data).into_iter().flat_map(DataRecord::list_named_homes);
                let homes = Vec::from_iter(homes.map(|(_, name)| &**name)).join(", ");
                format!(
                    "it starts on {node} with other or empty data in {target}: the data of {data} is on {homes}"
                )
            }
            EffectKind::OtherStack { is_in_use: true, .. } => {
                format!(
                    "it does not get the data in {target} that its namesake in another stack has in {data}"
                )
            }
            EffectKind::OtherStack { is_in_use: false, .. } => format!(
                "it starts without the data in {target} that stays behind in {data}, which belongs to another \
                 stack name; if that was this project, apply it under that name, or {} there",
                self.advise_mount(state)
            ),
            EffectKind::BackupEnds => format!(
                "the backups of {data} end; to keep them, declare the volume with x-wharf-backup in the stack that \
                 uses it; a user's stack needs the permit backup:cluster for the cluster's repository"
            ),
            EffectKind::StandbyEnds => format!("the standby of {data} ends, so only one node has its data"),
            EffectKind::AnotherWriter { other } => {
                let other = name_other(other);
                format!("it writes to {data}, which {other} writes too; two databases would damage that data")
            }
            EffectKind::TakenOver { other } => format!(
                "it gets and changes the very data that {} has written to {data}; if this stack is meant as a copy, \
                 mount something else",
                name_other(other)
            ),
            EffectKind::MoreTasks { tasks } if !self.is_shown_by_file => format!(
                "up to {tasks} servers of a database write to {data} at once, and would damage it; keep a \
                 single task, or give each its own volume"
            ),
            EffectKind::MoreTasks { tasks } => format!(
                "up to {tasks} tasks write to {data} at once; that suits uploads, but a database needs a single task"
            ),
            EffectKind::UnreadImage { .. } => format!(
                "its new image could not be read, so it is unknown whether that finds the data in {target}, which is \
                 in {data}; try again, or {} there",
                self.advise_mount(state)
            ),
            EffectKind::AnotherImage { before, after } => {
                describe_images(before, after, &data) + &self.advise_return(state)
            }
        }
    }

    /// Returns the way to the earlier data for an earlier image, if a restore point has that data.
    fn advise_return(&self, state: &State) -> String {
        let stack = &self.service.stack;
        let mut points = state.stack(stack).into_iter().flat_map(|stack| stack.list_points());
        if self.is_shown_by_file || !points.any(|(_, point)| point.is_kept() && point.covers(&self.data)) {
            return String::new();
        }
        format!("; to go back with the earlier data: wharf rollout undo {stack} --with-data")
    }

    /// Returns the edit of a Compose file with which a service mounts the data.
    fn advise_mount(&self, state: &State) -> String {
        let name = escape_value(self.data.as_str());
        let DataId::Volume(volume) = &self.data else { return format!("mount {name}") };
        match state.volume(volume).and_then(|volume| Some((volume, volume.spec.directory.as_ref()?))) {
            Some((volume, directory)) if volume.stack.as_ref() == Some(&self.service.stack) => {
                format!("mount {}", escape_value(&directory.path))
            }
            // The copy of a project's path has its files one level down.
            Some((volume, _)) if volume.spec.is_directory() => {
                format!("mount the part \"subpath: content\" of a volume with \"name: {name}\"")
            }
            _ => format!("mount a volume with \"name: {name}\""),
        }
    }
}

/// The steps fill a subpath, because a copy gives no owner and mode to the root of a volume.
fn describe_own_files(state: &State, service: &ServiceName, path: &str) -> String {
    let loss = format!(
        "its files in {} are deleted, because they are in no volume, and a new mount does not get them",
        escape_value(path)
    );
    let tasks = state.service_named(service).into_iter().flat_map(|found| state.tasks_of(found.id));
    let Some(node) = tasks.filter(|task| task.is_wanted()).find_map(|task| task.node) else { return loss };
    let node = state.node_name(node);
    let key = format!("{}{}", service.service, path.replace(|c: char| !c.is_ascii_alphanumeric(), "-"));
    let volume = format!("{}_{key}", service.stack);
    let source = quote_word(&format!("{service}:{path}/."));
    let file = quote_word(&format!("{service}:{path}"));
    format!(
        "{loss}; to keep a single file, for a secret or a config: `wharf cp {file} .`; to keep a directory, \
         first run as root: `wharf pause {service}`, `wharf cp -a {source} \
         {volume}`, `wharf volume create {volume} --node {node}`, `wharf cp -a {volume}/. {volume}:/files`; then \
         declare the volume {key}, mount it with `{{type: volume, source: {key}, target: {path:?}, volume: \
         {{subpath: files}}}}`, and accept this loss"
    )
}

fn describe_replacement(state: &State, replacement: Option<&DataId>) -> String {
    let Some(other) = replacement else { return "starts empty there".to_owned() };
    let name = escape_value(&other.to_string());
    match other {
        // Only its node knows what a directory has, for example after a `mv`.
        DataId::Path(_) => format!("gets what {name} has on its node"),
        DataId::Volume(_) if state.may_be_written(other) => format!("gets the data of {name}"),
        DataId::Volume(_) => format!("starts with the new {name}"),
    }
}

fn describe_images(before: &str, after: &str, data: &str) -> String {
    let (before, after) = (escape_value(strip_digest(before)), escape_value(strip_digest(after)));
    if strip_registry(&before) == strip_registry(&after) {
        format!("another build of {after} starts on the data in {data}, and may convert it")
    } else {
        format!("{after} starts on the data that {before} has in {data}, and may convert it, or fail on it")
    }
}
