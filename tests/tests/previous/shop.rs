//! The stack `shop`, which has data of every kind, and the accounts and backups around it.

use crate::programs::TIMEOUT;
use std::{fs, path::Path};
use wharf_tests::{Cluster, wait_until};

/// Services whose tasks keep running.
pub const SERVICES: [&str; 5] = ["shop/web", "shop/caller", "shop/site", "shop/db", "shop/orders"];

const STACK: &str = "
name: shop
services:
  web:
    image: IMAGE
    ports: ['8080:80']
    x-wharf-route: http://web.test:80
    deploy: {replicas: 2}
  caller:
    image: IMAGE
    command: [sh, -c, 'while sleep 0.3; do wget -qO /dev/null web && echo served || echo failed; done']
    stop_signal: SIGKILL
    depends_on: [web]
    deploy: {mode: global}
  site:
    build: ./site
    command: [httpd, -f, -h, /www]
    stop_signal: SIGKILL
    volumes: ['./html:/www:ro']
    x-wharf-route: site.test:80
    deploy: {update_config: {monitor: 0s}}
  db:
    image: IMAGE
    volumes: ['data:/data', './data:/project', './counter:/counter', 'UPLOADS:/uploads']
    secrets: [password]
    configs: [settings]
  orders:
    image: IMAGE
    volumes: ['orders:/data']
  report:
    image: IMAGE
    command: [echo, reported]
    deploy: {x-wharf-schedule: '@yearly'}
volumes:
  data: {x-wharf-backup: {schedule: '@yearly'}}
  orders: {x-wharf-standby: {}}
secrets:
  password: {file: ./password}
configs:
  settings: {content: settings}
";

/// Files that the containers write, with their services. Each contains its own path.
const WRITTEN: [(&str, &str); 7] = [
    ("shop/db", "/data/rows"),
    ("shop/db", "/project/rows"),
    ("shop/db", "/counter"),
    ("shop/db", "/uploads/logo"),
    ("shop/db", "/tmp/rows"),
    ("shop/site", "/cache/page"),
    ("shop/orders", "/data/orders"),
];
/// Files that the project brings, with their services and contents.
const BROUGHT: [(&str, &str, &str); 4] = [
    ("shop/db", "/project/seed", "seed"),
    ("shop/db", "/run/secrets/password", "open sesame"),
    ("shop/db", "/settings", "settings"),
    ("shop/site", "/built", "built\n"),
];

/// Data that the owner of the shop keeps outside of the cluster.
pub struct Shop {
    /// Path of the Compose file.
    pub file: String,
    /// Path of a copy with another schedule of the job. Its plan has a difference and a note.
    pub edited_file: String,
    /// Path of a backup of the cluster.
    pub backup: String,
    /// Path of the certificate of the routes' CA.
    authority: String,
    token: String,
    /// Image of the web server.
    image: String,
}

/// Writes the files of a project to a directory in that of the cluster. Returns the path of its Compose file.
pub fn write_project(cluster: &Cluster, name: &str, files: &[(&str, &str)]) -> String {
    for (file, text) in files {
        let path = Path::new(&cluster.path(name)).join(file);
        fs::create_dir_all(path.parent().expect("a file has a directory")).expect("create a directory");
        fs::write(path, text).expect("write a file");
    }
    cluster.path(&format!("{name}/compose.yaml"))
}

/// Writes a file in a container of a service.
pub fn write_file(cluster: &Cluster, service: &str, path: &str, text: &str) {
    cluster.run_ok(&["exec", service, "sh", "-c", &format!("printf {text} >{path}")]);
}

/// Returns a file of a container of a service.
pub fn read_file(cluster: &Cluster, service: &str, path: &str) -> String {
    cluster.run_ok(&["exec", service, "cat", path])
}

/// Waits until `wharf status` finds no problem.
pub fn wait_until_healthy(cluster: &Cluster) {
    wait_until("there is no problem", TIMEOUT, || cluster.run(&["status"]), |output| output.status.success());
}

impl Shop {
    /// Applies two versions of the stack, writes its data, and saves that in the snapshot `old` and in
    /// backups.
    pub fn create(cluster: &Cluster, image: &str) -> Self {
        let repository = cluster.path("repository");
        fs::create_dir(&repository).expect("create a directory");
        let password = cluster.write_file("password", "correct horse battery");
        cluster.run_line(&format!(
            "backup --repository {repository} --password-file {password} --schedule @yearly"
        ));
        let stack = STACK.replace("IMAGE", image).replace("UPLOADS", &cluster.path("uploads"));
        let edited = stack.replace("x-wharf-schedule: '@yearly'", "x-wharf-schedule: '@monthly'");
        let files = [
            ("compose.yaml", stack.as_str()),
            ("edited.yaml", &edited),
            ("site/Dockerfile", &format!("FROM {image}\nRUN echo built >/built\nVOLUME /cache\n")),
            ("html/index.html", "draft"),
            ("counter", "0"),
            ("data/seed", "seed"),
            ("password", "open sesame"),
        ];
        let file = write_project(cluster, "shop", &files);
        cluster.run_line(&format!("apply --yes --build -f {file}"));
        write_project(cluster, "shop", &[("html/index.html", "page")]);
        cluster.run_line(&format!("apply --yes -f {file}"));
        for (service, path) in WRITTEN {
            write_file(cluster, service, path, path);
        }
        write_file(cluster, "shop/db", "/proc/1/fd/1", "'opened\\n'");
        cluster.run_line("restart shop/report");
        cluster.run_line("volume snapshot shop_data --name old");
        cluster.run_line("volume backup shop_data");
        let context = cluster.path("ann.json");
        cluster.run_line(&format!("user add ann --role view:shop --context-file {context}"));
        cluster.run_line(&format!("context add {context} --name ann"));
        let token = cluster.run_line("auth token add ci --role deploy:shop").trim().to_owned();
        let authority = cluster.write_file("authority.pem", &cluster.run_line("certificate authority"));
        let backup = cluster.path("cluster.bak");
        cluster.run_ok(&["backup", &backup]);
        cluster.run_line("backup --now");
        let read = || cluster.run_line("volume ls");
        wait_until("the standbys of the shop and the ledger have copies", TIMEOUT, read, |list| {
            list.matches("s old)").count() == 2
        });
        let edited_file = cluster.path("shop/edited.yaml");
        Shop { file, edited_file, backup, authority, token, image: image.to_owned() }
    }

    /// Checks the files in the containers, the route with TLS, the logs, the image, and the accounts.
    pub fn expect_data(&self, cluster: &Cluster) {
        let written = WRITTEN.map(|(service, path)| (service, path, path));
        for (service, path, text) in written.into_iter().chain(BROUGHT) {
            assert_eq!(read_file(cluster, service, path), text, "{path} of {service}");
        }
        assert_eq!(cluster.wait_for_route(0, "https://site.test/", &["--cacert", &self.authority]), "page");
        assert!(cluster.run_line("logs shop/report").contains("reported"));
        assert!(cluster.run_line("logs shop/db").contains("opened"));
        // This reads and verifies each blob in the registry.
        cluster.run_ok(&["image", "save", &self.image, "-o", &cluster.path("image.tar")]);
        assert!(cluster.run_line("--context ann get services").contains("shop/web"));
        let mut client = cluster.client_command(&["get", "services"]);
        let output = client.env("WHARF_TOKEN", &self.token).output().expect("run the client");
        assert!(String::from_utf8_lossy(&output.stdout).contains("shop/web"), "{output:?}");
    }
}
