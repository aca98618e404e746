//! The application that both sides deploy: its base image, its Dockerfile and its Compose file.

use super::run;
use anyhow::Result;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use wharf_tests::{Cluster, Dockerd, GitRepository, busybox_rootfs};

/// Size of a file that stands in for libraries. With Python, the base image has about 200 MB.
const FILLER_BYTES: usize = 100_000_000;
const APPLICATION: &str = include_str!("app.py");
/// Instructions after `FROM`. No package can be downloaded, so the step for dependencies compiles some.
const INSTRUCTIONS: &str = r#"WORKDIR /app
COPY requirements.txt .
RUN python3.11 -m compileall -q /usr/lib/python3.11
COPY src/ .
CMD ["python3.11", "app.py"]
"#;
/// The recipe of the manual for updates without downtime. Docker Compose ignores `update_config`, and does
/// not wait for the health check.
const COMPOSE_FILE: &str = r#"name: shop
services:
  web:
    build: .
    ports: ["8000:8000"]
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8000/"]
      interval: 10s
      start_period: 30s
    deploy:
      update_config: {order: start-first}
"#;

/// Directory of the project.
pub(super) struct Project {
    directory: PathBuf,
    /// Number of changes so far.
    version: u32,
}

impl Project {
    /// Writes the project below `work`, and gives both sides its base image, with the files in `python`.
    pub(super) fn create(work: &Path, python: &Path, cluster: &Cluster, dockerd: &Dockerd) -> Result<Self> {
        let base = format!("{}/python:1", cluster.registry_address());
        let (root, archive) = (work.join("root"), work.join("root.tar"));
        busybox_rootfs(&root);
        run(Command::new("cp").arg("-a").arg(python.join(".")).arg(&root))?;
        let mut filler = vec![0_u8; FILLER_BYTES];
        fastrand::Rng::with_seed(1).fill(&mut filler);
        fs::write(root.join("libraries"), filler)?;
        run(Command::new("tar").arg("-C").arg(&root).arg("-cf").arg(&archive).arg("."))?;
        println!("base image: {} MB", fs::metadata(&archive)?.len() / 1_000_000);
        cluster.run_ok(&["image", "import", &root.to_string_lossy(), &base, "--env", "PATH=/usr/bin:/bin"]);
        dockerd.run_ok(&["import", &archive.to_string_lossy(), &base]);

        let directory = work.join("shop");
        fs::create_dir_all(directory.join("src"))?;
        fs::write(directory.join("Dockerfile"), format!("FROM {base}\n{INSTRUCTIONS}"))?;
        fs::write(directory.join("compose.yaml"), COMPOSE_FILE)?;
        fs::write(directory.join("requirements.txt"), "psycopg2\n")?;
        // Otherwise the first rounds would wait for the disk to write these files.
        run(Command::new("sync").arg("--file-system").arg(work))?;
        Ok(Project { directory, version: 0 })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Changes one line of the application, and returns its new page.
    pub(super) fn change(&mut self) -> Result<String> {
        self.version += 1;
        let page = format!("version {}", self.version);
        fs::write(self.directory.join("src/app.py"), APPLICATION.replace("version 0", &page))?;
        Ok(page)
    }

    /// Makes the directory a Git repository.
    pub(super) fn create_repository(&self) -> GitRepository {
        let repository = GitRepository(self.directory.clone());
        repository.git(&["init", "-q", "-b", "main"]);
        repository
    }
}
