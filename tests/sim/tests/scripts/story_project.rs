//! The project of a generated story: a database with one kind of storage, and a web server that may fail.

use crate::disk::{Location, Storage};
use fastrand::Rng;

/// Names that the database has in turn.
const DATABASE_NAMES: [&str; 3] = ["db", "postgres", "store"];

/// Way in which the database gets its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageKind {
    Named,
    Project,
    Absolute,
    /// Only the image declares the path.
    Image,
}

impl StorageKind {
    pub const ALL: [Self; 4] = [Self::Named, Self::Project, Self::Absolute, Self::Image];
}

/// Change that a user makes to the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    Variable,
    RenameService,
    /// Another volume or directory at the same path. An image declares another path instead.
    ChangeMount,
    Upgrade,
    /// Somebody else pushes another build of the database's tag.
    MoveTag,
    Replicas,
}

impl Edit {
    pub fn choose(rng: &mut Rng) -> Self {
        use Edit::{ChangeMount, MoveTag, RenameService, Replicas, Upgrade, Variable};
        let edits = [Variable, RenameService, RenameService, ChangeMount, Upgrade, MoveTag, Replicas];
        edits[rng.usize(..edits.len())]
    }
}

/// Build that appears under the tag of a database with automatic updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewBuild {
    Good,
    /// It writes, and then exits.
    Crashing,
    /// It declares another `VOLUME`.
    Moved,
}

impl NewBuild {
    pub const ALL: [Self; 3] = [Self::Good, Self::Crashing, Self::Moved];
}

#[derive(Clone)]
pub struct Project {
    pub kind: StorageKind,
    pub stack: String,
    /// Numbers of the edits of each kind so far.
    renames: usize,
    mounts: u32,
    revision: u32,
    version: u32,
    pub replicas: u32,
    pub has_failing_web: bool,
    /// True if the database has `x-wharf-update`.
    pub follows_tag: bool,
    /// Volume of the image's path that the file mounts by its name, as a plan has advised.
    pub kept_volume: Option<String>,
}

impl Project {
    pub fn new(kind: StorageKind) -> Self {
        let stack = "shop".to_owned();
        Project {
            kind,
            stack,
            renames: 0,
            mounts: 0,
            revision: 0,
            version: 1,
            replicas: 1,
            has_failing_web: false,
            follows_tag: false,
            kept_volume: None,
        }
    }

    pub fn get_database(&self) -> &'static str {
        DATABASE_NAMES[self.renames % DATABASE_NAMES.len()]
    }

    pub fn format_tag(&self) -> String {
        format!("postgres:17.{}", self.version)
    }

    /// Returns the path at which the database's present image writes.
    fn format_path(&self) -> String {
        if self.kind == StorageKind::Image { format!("/data{}", self.mounts) } else { "/data".to_owned() }
    }

    /// Returns the step that pushes a build of the database's present tag.
    pub fn format_push(&self, build: NewBuild) -> String {
        let (tag, path) = (self.format_tag(), self.format_path());
        let paths = match (self.kind, build) {
            (StorageKind::Image, NewBuild::Moved) => "--volume /moved --writes /moved".to_owned(),
            (StorageKind::Image, _) => format!("--volume {path} --writes {path}"),
            (_, NewBuild::Moved) => format!("--volume /moved --writes {path}"),
            _ => format!("--writes {path}"),
        };
        let exit = if build == NewBuild::Crashing { " --exit 1" } else { "" };
        format!("image {tag} {paths} --stop-time 3s{exit}\n")
    }

    /// Makes an edit, and returns the steps that push the images which it needs.
    pub fn edit(&mut self, edit: Edit) -> String {
        let has_only_image = self.kind == StorageKind::Image;
        match edit {
            Edit::Variable => self.revision += 1,
            Edit::RenameService => self.renames += 1,
            Edit::ChangeMount if has_only_image => {
                self.mounts += 1;
                return self.edit(Edit::Upgrade);
            }
            Edit::ChangeMount => self.mounts += 1,
            Edit::Upgrade => {
                self.version += 1;
                return self.format_push(NewBuild::Good);
            }
            Edit::MoveTag => return self.format_push(NewBuild::Good),
            // Each replica has its own directory of the image, as under Docker.
            Edit::Replicas if has_only_image => {}
            Edit::Replicas => self.replicas = 3 - self.replicas,
        }
        String::new()
    }

    /// Returns the step that writes the Compose file.
    pub fn format_file(&self) -> String {
        let Project { stack, revision, replicas, .. } = self;
        // The third mount is the first again, with older data.
        let number = self.mounts % 2;
        let volumes = match self.kind {
            StorageKind::Named => format!("'data{number}:/data'"),
            StorageKind::Project => format!("'./data{number}:/data'"),
            StorageKind::Absolute => format!("'/srv/data{number}:/data'"),
            StorageKind::Image if self.kept_volume.is_some() => format!("'kept:{}'", self.format_path()),
            StorageKind::Image => String::new(),
        };
        let (database, tag) = (self.get_database(), self.format_tag());
        let web = if self.has_failing_web { "web:broken" } else { "web:good" };
        let common = format!("restart: always, environment: {{REVISION: '{revision}'}}");
        let update = if self.follows_tag { ", x-wharf-update: digest" } else { "" };
        let mut lines = vec![
            format!("name: {stack}"),
            "services:".to_owned(),
            format!("  {database}:"),
            format!("    {{image: '{tag}', {common}, volumes: [{volumes}], scale: {replicas}{update}}}"),
            format!("  web: {{image: '{web}', {common}, depends_on: [{database}]}}"),
        ];
        if self.kind == StorageKind::Named {
            lines.push(format!("volumes: {{data{number}: {{}}}}"));
        }
        lines.extend(self.kept_volume.iter().map(|name| format!("volumes: {{kept: {{name: {name}}}}}")));
        format!("file compose.yaml\n  {}\n", lines.join("\n  "))
    }

    /// Returns the steps that write the files of a split: `web.yaml` without the database, and `data.yaml`
    /// with a stack in which it mounts the data at `location`.
    pub fn format_split(&self, location: &Location) -> String {
        let (stack, tag, path) = (&self.stack, self.format_tag(), self.format_path());
        let (mount, declaration) = match &location.storage {
            Storage::Volume(name) => {
                // The copy of a project's directory has its files one level down.
                let part =
                    if self.kind == StorageKind::Project { ", volume: {subpath: content}" } else { "" };
                let mount = format!("{{type: volume, source: kept, target: '{path}'{part}}}");
                (mount, format!("kept: {{external: true, name: {name}}}"))
            }
            _ => (format!("'{}:{path}'", location.path.display()), String::new()),
        };
        let files = [
            "file web.yaml".to_owned(),
            format!("  {{name: {stack}, services: {{web: {{image: 'web:good', restart: always}}}}}}"),
            "file data.yaml".to_owned(),
            format!("  name: {stack}-data"),
            format!("  services: {{db: {{image: '{tag}', restart: always, volumes: [{mount}]}}}}"),
            format!("  volumes: {{{declaration}}}"),
        ];
        files.join("\n") + "\n"
    }
}
