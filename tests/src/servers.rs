//! Stack of real servers: nginx, an application in Python, PostgreSQL and dnsmasq. `tests/servers` describes
//! it.

use crate::{cluster::Cluster, image::busybox_rootfs};
use std::{
    fs,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    process::{Command, Output},
};

/// User and group `nobody` of test images.
const NOBODY: u32 = 65534;

/// Versions of the services. A new version updates a service.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "named after the services")]
pub struct Versions {
    pub proxy: u32,
    pub app: u32,
    pub db: u32,
    pub dns: u32,
}

impl Cluster {
    /// Imports the images of the servers.
    ///
    /// # Panics
    /// If that fails.
    pub fn import_servers(&self) {
        self.import_server("web");
        self.import_server("database");
    }

    /// Imports the image `web`, `database`, `orders`, `patroni` or `cache`, and returns its name.
    ///
    /// # Panics
    /// If that fails.
    pub fn import_server(&self, image: &str) -> String {
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/servers").join(image);
        assert!(files.exists(), "deploy/test all creates {}", files.display());
        let root = tempfile::tempdir().expect("a directory can be created");
        busybox_rootfs(root.path());
        let copied = Command::new("cp").arg("-a").arg(files.join(".")).arg(root.path()).status();
        assert!(copied.expect("cp can be run").success(), "the servers can be copied");
        // New volumes get the owner of the directory in the image.
        chown(root.path().join("data"), Some(NOBODY), Some(NOBODY)).expect("root may change owners");
        let path = root.path().to_str().expect("temporary paths are UTF-8");
        let name = format!("{}/{image}:1", self.registry_address());
        let search_path = "PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/sbin:/bin";
        self.run_ok(&["image", "import", path, &name, "--env", search_path]);
        name
    }

    /// Applies the stack with these versions, and waits until it runs.
    ///
    /// # Panics
    /// If that fails.
    pub fn apply_servers(&self, versions: &Versions) {
        let output = self.try_apply_servers(versions);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}{}", String::from_utf8_lossy(&output.stdout));
    }

    fn try_apply_servers(&self, versions: &Versions) -> Output {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/servers/compose.yaml");
        let mut apply = self.client_command(&["apply", "--yes", "-f", file]);
        apply.env("REGISTRY", self.registry_address());
        let Versions { proxy, app, db, dns } = versions;
        for (name, version) in [("PROXY", proxy), ("APP", app), ("DB", db), ("DNS", dns)] {
            apply.env(name, version.to_string());
        }
        apply.output().expect("nsenter can be run")
    }

    /// Returns the log of the database, which is in its volume on the node with this index.
    ///
    /// # Panics
    /// If it cannot be read.
    #[must_use]
    pub fn database_log(&self, node: usize) -> String {
        let log: PathBuf = self.agent_dirs(node).1.join("volumes/shop_data/_data/log");
        fs::read_to_string(log).expect("the database has a log")
    }
}
