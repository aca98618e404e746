//! The stack on which all effects are tried: a database, and an application with a `VOLUME`.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output},
};

use wharf_tests::{Cluster, Options, busybox_rootfs, wait_until};

use super::Effect;
use crate::volume_limits::Disk;

/// Stands in for the server of the database: it writes, and answers on its port.
const SERVER: &str = "#!/bin/sh\ndate >>/data/index.html\nexec httpd -f -p 5432 -h /data\n";
const PROTECTION: &str = "services: {app: {read_only: true}}\n";

/// Files of the stack.
pub struct Project {
    pub database: &'static str,
    pub application: &'static str,
    /// Further keys of the two services, each followed by a comma.
    pub database_keys: String,
    pub application_keys: String,
    /// File that the project lacks.
    pub left_out: &'static str,
}

impl Default for Project {
    fn default() -> Self {
        Project {
            database: "postgres:17.4",
            application: "app:1",
            database_keys: String::new(),
            application_keys: String::new(),
            left_out: "",
        }
    }
}

impl Project {
    /// Returns the files that have an effect on the running stack.
    pub fn with(effect: Effect) -> Self {
        let safe = Project::default();
        match effect {
            Effect::LostProtection => Project { left_out: "compose.override.yaml", ..safe },
            Effect::EmptiedVariable => Project { left_out: ".env", ..safe },
            Effect::EarlierImage => Project { database: "postgres:17.2", ..safe },
            Effect::MajorVersion => Project { database: "postgres:18.0", ..safe },
            Effect::SecondDatabase => Project { database_keys: "scale: 2,".to_owned(), ..safe },
            Effect::DataLeftBehind => Project { application: "app:2", ..safe },
            Effect::PublicDatabase => Project { database_keys: "ports: ['5432:5432'],".to_owned(), ..safe },
            Effect::NoRoomForPoint => Project { database: "postgres:17.5", ..safe },
        }
    }
}

/// Cluster with the images of the stack, and a small disk for its volumes.
pub struct Shop {
    _disk: Disk,
    pub cluster: Cluster,
}

impl Shop {
    /// Starts the cluster without the stack.
    pub fn prepare() -> Self {
        let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
        let shop = Shop { _disk: Disk::mount_with_size(&cluster, "a1", "mkfs.ext4 -m 0", 64 << 20), cluster };
        let root = tempfile::tempdir().unwrap();
        busybox_rootfs(root.path());
        let server = root.path().join("bin/postgres");
        fs::write(&server, SERVER).unwrap();
        fs::set_permissions(&server, fs::Permissions::from_mode(0o755)).unwrap();
        let base = shop.name_image("base:1");
        shop.cluster.run_ok(&[
            "image",
            "import",
            root.path().to_str().unwrap(),
            &base,
            "--cmd",
            "/bin/postgres",
        ]);
        for (name, instruction) in [
            ("postgres:17.2", "LABEL build=1"),
            ("postgres:17.4", "LABEL build=2"),
            ("postgres:17.5", "LABEL build=3"),
            ("postgres:18.0", "LABEL build=4"),
            ("app:1", "VOLUME /srv/files"),
            ("app:2", "VOLUME /srv/other"),
        ] {
            let dockerfile = format!("FROM {base}\n{instruction}\n");
            let image = shop.name_image(name);
            let built = shop.cluster.run_with_input(&["build", "-t", &image, "-"], dockerfile.as_bytes());
            assert!(built.status.success(), "{}", join_output(&built));
        }
        fs::create_dir(shop.cluster.path("shop")).unwrap();
        shop
    }

    /// Starts the cluster, and applies the stack.
    pub fn start() -> Self {
        let shop = Shop::prepare();
        shop.deploy(&Project::default());
        shop.wait_for_writes();
        shop
    }

    pub fn name_image(&self, name: &str) -> String {
        format!("{}/{name}", self.cluster.registry_address())
    }

    pub fn format_file(&self, project: &Project) -> String {
        let Project { database_keys, application_keys, .. } = project;
        let [database, application] =
            [project.database, project.application].map(|name| self.name_image(name));
        format!(
            "name: shop
x-base: &base
  restart: always
  stop_signal: SIGKILL
  deploy: {{update_config: {{monitor: 1s}}, rollback_config: {{monitor: 1s}}}}
services:
  db: {{<<: *base, {database_keys} image: '{database}', volumes: ['data:/data'], environment: {{PASSWORD: '${{PASSWORD}}'}}}}
  app: {{<<: *base, {application_keys} image: '{application}', command: [sh, -c, 'date >>/srv/files/log; exec sleep 1h']}}
volumes: {{data: }}
"
        )
    }

    /// Makes a directory have exactly the files of a project.
    pub fn write_project(&self, directory: &Path, project: &Project) {
        let file = self.format_file(project);
        for (name, text) in [
            ("compose.yaml", file.as_str()),
            ("compose.override.yaml", PROTECTION),
            (".env", "PASSWORD=word\n"),
        ] {
            fs::write(directory.join(name), text).unwrap();
            if name == project.left_out {
                fs::remove_file(directory.join(name)).unwrap();
            }
        }
    }

    /// Runs `wharf` in a directory with a project, and returns what it prints. Spaces separate the arguments.
    pub fn run_in(&self, project: &Project, line: &str) -> String {
        join_output(&self.create_command(project, line).output().unwrap())
    }

    /// Runs `wharf`, and returns what it prints. Spaces separate the arguments.
    pub fn run(&self, line: &str) -> String {
        join_output(&self.cluster.run(&Vec::from_iter(line.split(' '))))
    }

    /// Applies a project with consent.
    pub fn deploy(&self, project: &Project) {
        let applied = self.create_command(project, "apply --yes --accept-loss").output().unwrap();
        assert!(applied.status.success(), "{}", join_output(&applied));
    }

    fn create_command(&self, project: &Project, line: &str) -> Command {
        let directory = self.cluster.path("shop");
        self.write_project(Path::new(&directory), project);
        let mut command = self.cluster.client_command(&Vec::from_iter(line.split(' ')));
        command.current_dir(directory).env_remove("PASSWORD");
        command
    }

    /// Waits until the node has reported the first writes of both services.
    pub fn wait_for_writes(&self) {
        for volume in ["shop_data", "shop_app_srv_files-1"] {
            self.wait_for_writer(volume);
        }
    }

    pub fn wait_for_writer(&self, volume: &str) {
        self.cluster.wait_for_output(&format!("describe volume {volume}"), &["Last writer"]);
    }

    /// Waits until the last release is known to work.
    pub fn wait_for_release(&self) {
        let read =
            || self.cluster.try_releases("shop").and_then(|mut releases| releases.pop()).unwrap_or_default();
        wait_until("the release is good", 120, read, |release| release["outcome"] == "good");
    }

    /// Lets the database take more than half of the disk.
    pub fn fill_database(&self) {
        self.cluster.run_ok(&[
            "exec",
            "shop/db",
            "sh",
            "-c",
            "yes orders | head -c 32000000 >/data/rows; sync",
        ]);
    }

    /// Returns the ids of the tasks that run.
    pub fn list_tasks(&self) -> Vec<String> {
        let tasks =
            ["shop/db", "shop/app"].into_iter().flat_map(|service| self.cluster.running_tasks(service));
        tasks.map(|task| task.id).collect()
    }

    /// Returns the problems of the stack.
    pub fn read_report(&self) -> String {
        self.cluster.read_status("shop")
    }
}

pub fn join_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
