//! Real clients of the Docker Engine API: `docker` with Compose, and docker-py. `deploy/test` installs them.

use crate::{Cluster, host::Host};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

/// Directory in `target` with the clients that most tests use.
const CLIENTS: &str = "docker-clients";

/// `docker` with the settings of one user: an endpoint, and a configuration directory.
#[derive(Debug)]
pub struct Docker<'a> {
    host: &'a Host,
    /// Directory of the programs.
    clients: PathBuf,
    config: PathBuf,
    /// Variable that selects the endpoint for `docker`.
    endpoint: (&'static str, String),
    /// Commands of a shell that select the endpoint for other clients.
    exports: String,
    /// True to build with BuildKit's protocol instead of the classic one.
    uses_buildkit: bool,
}

/// Returns a directory in `target` with installed clients.
///
/// # Panics
/// If they are not installed.
pub(crate) fn find_clients(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target").join(name);
    assert!(
        directory.join("complete").exists(),
        "the clients of Docker are missing in {}: run `deploy/test cluster docker_`, which installs them",
        directory.display()
    );
    directory
}

impl Cluster {
    /// Returns a client of a node's own endpoint. It runs on the node, like the client of a local Docker
    /// daemon.
    ///
    /// # Panics
    /// If the clients are not installed.
    #[must_use]
    pub fn docker_on_node(&self, agent: usize) -> Docker<'_> {
        let (run_dir, _) = self.agent_dirs(agent);
        let socket = run_dir.join("docker.sock");
        let url = format!("unix://{}", socket.display());
        let config = self.docker_config(&format!("docker-a{agent}"));
        let exports = format!("export DOCKER_HOST={url}");
        Docker {
            host: self.agent_host(agent),
            clients: find_clients(CLIENTS),
            config,
            endpoint: ("DOCKER_HOST", url),
            exports,
            uses_buildkit: false,
        }
    }

    /// Returns a client of the cluster's endpoint, with a context that `wharf` has created.
    ///
    /// # Panics
    /// If the clients are not installed, or the context cannot be created.
    #[must_use]
    pub fn docker(&self) -> Docker<'_> {
        self.create_docker_client("docker", &[])
    }

    /// Returns a client of the cluster's endpoint with the certificate of this context of `wharf`.
    ///
    /// # Panics
    /// As [`Cluster::docker`].
    #[must_use]
    pub fn docker_as(&self, context: &str) -> Docker<'_> {
        self.create_docker_client(&format!("docker-{context}"), &[context])
    }

    fn create_docker_client(&self, directory: &str, context: &[&str]) -> Docker<'_> {
        let config = self.docker_config(directory);
        let mut create = self.client_command(&[&["context", "docker", "--as", "cluster"], context].concat());
        let created = create.env("DOCKER_CONFIG", &config).output().expect("nsenter can be run");
        assert!(created.status.success(), "{}", text(&created.stderr));
        // `wharf` prints the variables for other clients.
        let printed = text(&created.stdout);
        let exports: Vec<&str> =
            printed.lines().map(str::trim).filter(|line| line.starts_with("export ")).collect();
        Docker {
            host: self.client_host(),
            clients: find_clients(CLIENTS),
            config,
            endpoint: ("DOCKER_CONTEXT", "cluster".to_owned()),
            exports: exports.join("\n"),
            uses_buildkit: false,
        }
    }

    /// Creates a configuration directory in which `docker` finds Compose.
    fn docker_config(&self, name: &str) -> PathBuf {
        let config = PathBuf::from(self.path(name));
        if !config.exists() {
            fs::create_dir(&config).expect("a directory can be created");
            symlink(find_clients(CLIENTS).join("cli-plugins"), config.join("cli-plugins"))
                .expect("a link can be created");
        }
        config
    }
}

impl Docker<'_> {
    /// Selects BuildKit's protocol for builds. The default is the classic one.
    #[must_use]
    pub fn with_buildkit(self) -> Self {
        Docker { uses_buildkit: true, ..self }
    }

    /// Selects the newest `docker` and Compose instead of the old ones.
    ///
    /// # Panics
    /// If they are not installed.
    #[must_use]
    pub fn with_newest_clients(self) -> Self {
        let clients = find_clients("newest-docker-clients");
        let plugins = self.config.join("cli-plugins");
        fs::remove_file(&plugins).expect("a link can be removed");
        symlink(clients.join("cli-plugins"), plugins).expect("a link can be created");
        Docker { clients, ..self }
    }

    /// Returns a `docker` command with these arguments. It inherits standard input and output.
    ///
    /// # Panics
    /// If `docker` is not installed.
    #[must_use]
    pub fn command(&self, args: &[&str]) -> Command {
        let program = self.clients.join("bin/docker");
        let mut command = self.host.command(program.to_str().expect("the path of the build is UTF-8"));
        command.args(args).env("DOCKER_CONFIG", &self.config).env("NO_COLOR", "1");
        let (name, value) = &self.endpoint;
        command.env(name, value).env("DOCKER_BUILDKIT", if self.uses_buildkit { "1" } else { "0" });
        command
    }

    /// Runs `docker` without input, and returns its output and exit status.
    ///
    /// # Panics
    /// If it cannot be run.
    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).stdin(Stdio::null()).output().expect("nsenter can be run")
    }

    /// Runs `docker` and returns its standard output without the last line break.
    ///
    /// # Panics
    /// If it fails.
    pub fn run_ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        let printed = text(&output.stdout);
        let errors = text(&output.stderr);
        assert!(output.status.success(), "docker {}: {}\n{errors}{printed}", args.join(" "), output.status);
        printed.trim_end().to_owned()
    }

    /// Runs `docker`, which must fail, and returns its exit code and its output.
    ///
    /// # Panics
    /// If it succeeds.
    pub fn run_err(&self, args: &[&str]) -> (i32, String) {
        let output = self.run(args);
        let printed = format!("{}{}", text(&output.stderr), text(&output.stdout));
        assert!(!output.status.success(), "docker {} must fail, but printed: {printed}", args.join(" "));
        (output.status.code().unwrap_or(-1), printed)
    }

    /// Runs a Python program that uses docker-py, and returns its output.
    ///
    /// # Panics
    /// If it fails.
    pub fn run_python(&self, program: &Path, args: &[&str]) -> String {
        let script = format!("{}\nexec \"$@\"", self.exports);
        let mut command = self.host.command("sh");
        command.args(["-c", &script, "sh"]).arg(find_clients(CLIENTS).join("python/bin/python"));
        // docker-py prefers authorities in these variables to the CA of the cluster.
        command.env_remove("REQUESTS_CA_BUNDLE").env_remove("CURL_CA_BUNDLE");
        let output =
            command.arg(program).args(args).stdin(Stdio::null()).output().expect("nsenter can be run");
        let printed = text(&output.stdout);
        let errors = text(&output.stderr);
        assert!(output.status.success(), "{}: {}\n{errors}{printed}", program.display(), output.status);
        printed
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
