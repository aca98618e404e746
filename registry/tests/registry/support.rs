//! Starts registries in this process or as separate processes, and sends requests to them.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use rustls::ServerConfig;
use serde_json::{Value, json};
use sha2::{Digest, Sha256, Sha512};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use wharf_registry::{AnonymousAccess, CacheSettings, Limits, Location, Server, Settings};

pub const OCI_IMAGE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const DOCKER_IMAGE: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// Timeout for any operation in a test.
pub const DEADLINE: Duration = Duration::from_secs(60);

pub fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

pub fn sha512(bytes: &[u8]) -> String {
    format!("sha512:{}", hex::encode(Sha512::digest(bytes)))
}

/// Returns pseudo-random bytes. They depend on `seed` only, so that the same seed gives the same content.
pub fn random_bytes(length: usize, seed: u8) -> Vec<u8> {
    // Knuth's multiplier for hashes gives neighbouring numbers very different products.
    (0..length).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8 ^ seed).collect()
}

pub fn client() -> Client {
    install_provider();
    Client::builder().no_proxy().timeout(DEADLINE).build().unwrap()
}

/// Sets the crypto provider of rustls for reqwest; only the first call in a process has an effect.
pub fn install_provider() {
    let _ = rustls::crypto::ring::default_provider().install_default();
}

/// Returns the settings of a registry that admits everyone. Tests of access control change this.
pub fn settings(data_dir: &Path) -> Settings {
    Settings {
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        data_dir: data_dir.to_owned(),
        location: Location::Directory(data_dir.to_owned()),
        limits: Limits::default(),
        tls: None,
        anonymous: AnonymousAccess::Everything,
        external_url: None,
        cache: CacheSettings::default(),
    }
}

/// Registry that runs in this process.
pub struct Registry {
    pub url: String,
    pub addr: SocketAddr,
    pub client: Client,
    pub dir: TempDir,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Registry {
    pub async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let settings = settings(dir.path());
        Self::start_with(dir, settings).await
    }

    pub async fn start_with(dir: TempDir, settings: Settings) -> Self {
        let scheme = if settings.tls.is_some() { "https" } else { "http" };
        let server = Server::start(settings).await.unwrap();
        let addr = server.local_addr();
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(server.run(async {
            let _ = stopped.await;
        }));
        Registry { url: format!("{scheme}://{addr}"), addr, client: client(), dir, stop, task }
    }

    pub async fn start_tls(tls: Arc<ServerConfig>, anonymous: AnonymousAccess) -> Self {
        let dir = TempDir::new().unwrap();
        let settings = Settings { tls: Some(tls), anonymous, ..settings(dir.path()) };
        Self::start_with(dir, settings).await
    }

    /// Stops the registry gracefully and returns its data directory.
    pub async fn stop(self) -> TempDir {
        let Registry { client, dir, stop, task, .. } = self;
        drop(client);
        stop.send(()).unwrap();
        tokio::time::timeout(DEADLINE, task).await.unwrap().unwrap();
        dir
    }

    pub async fn restart(self) -> Self {
        let dir = self.stop().await;
        let settings = settings(dir.path());
        Self::start_with(dir, settings).await
    }

    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.url))
    }

    pub fn get(&self, path: &str) -> RequestBuilder {
        self.request(Method::GET, path)
    }

    pub fn head(&self, path: &str) -> RequestBuilder {
        self.request(Method::HEAD, path)
    }

    pub fn post(&self, path: &str) -> RequestBuilder {
        self.request(Method::POST, path)
    }

    pub fn put(&self, path: &str) -> RequestBuilder {
        self.request(Method::PUT, path)
    }

    pub fn patch(&self, path: &str) -> RequestBuilder {
        self.request(Method::PATCH, path)
    }

    pub fn delete(&self, path: &str) -> RequestBuilder {
        self.request(Method::DELETE, path)
    }

    /// Starts an upload and returns its path.
    pub async fn start_upload(&self, repo: &str) -> String {
        let response = self.post(&format!("/v2/{repo}/blobs/uploads/")).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::ACCEPTED);
        header(&response, "location")
    }

    pub async fn push_blob(&self, repo: &str, content: &[u8]) -> String {
        let digest = sha256(content);
        let path = format!("/v2/{repo}/blobs/uploads/?digest={digest}");
        let response = self.post(&path).body(content.to_vec()).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::CREATED);
        digest
    }

    pub async fn put_manifest(
        &self,
        repo: &str,
        reference: &str,
        media_type: &str,
        document: &Value,
    ) -> Response {
        let path = format!("/v2/{repo}/manifests/{reference}");
        let body = document.to_string();
        self.put(&path).header("content-type", media_type).body(body).send().await.unwrap()
    }

    /// Pushes an image with one layer. Returns its manifest and the manifest's digest. Images with the same
    /// `seed` have the same content and digest.
    pub async fn push_image(&self, repo: &str, tag: &str, seed: u8) -> (Value, String) {
        let config = json!({"architecture": "amd64", "os": "linux", "seed": seed}).to_string().into_bytes();
        let layer = random_bytes(1000, seed);
        self.push_blob(repo, &config).await;
        self.push_blob(repo, &layer).await;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_IMAGE,
            "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
            "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer)],
        });
        let response = self.put_manifest(repo, tag, OCI_IMAGE, &manifest).await;
        assert_eq!(response.status(), StatusCode::CREATED, "{}", response.text().await.unwrap());
        let digest = sha256(manifest.to_string().as_bytes());
        (manifest, digest)
    }

    pub async fn status(&self, path: &str) -> StatusCode {
        self.get(path).send().await.unwrap().status()
    }

    pub async fn json(&self, path: &str) -> Value {
        let response = self.get(path).send().await.unwrap();
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        response.json().await.unwrap()
    }
}

pub fn descriptor(media_type: &str, content: &[u8]) -> Value {
    json!({"mediaType": media_type, "digest": sha256(content), "size": content.len()})
}

pub fn header(response: &Response, name: &str) -> String {
    response.headers()[name].to_str().unwrap().to_owned()
}

/// Checks the status and the code of an error response, and returns its first error.
pub async fn assert_error(response: Response, status: StatusCode, code: &str) -> Value {
    let got = response.status();
    let text = response.text().await.unwrap();
    assert_eq!(got, status, "{text}");
    let body: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(body["errors"][0]["code"], code, "{text}");
    assert!(!body["errors"][0]["message"].as_str().unwrap().is_empty());
    body["errors"][0].clone()
}

/// Waits until `condition` is true.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Lists all files below a directory.
pub fn list_files(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in walkdir::WalkDir::new(directory).sort_by_file_name() {
        // A running registry may delete a file at the same time.
        let Ok(entry) = entry else { continue };
        if entry.file_type().is_file() {
            found.push(entry.path().strip_prefix(directory).unwrap().to_string_lossy().into_owned());
        }
    }
    found
}

/// Registry in a separate process; killed when dropped.
pub struct Process {
    child: Child,
    pub addr: SocketAddr,
    log: Arc<Mutex<String>>,
}

impl Process {
    /// Starts the registry on a free loopback port, admits everyone, and waits until it is ready.
    pub fn start(data_dir: &Path, extra_args: &[&str]) -> Self {
        let mut command = serve_command(data_dir);
        command.arg("--allow-everyone").args(extra_args);
        Self::spawn(command)
    }

    /// Starts the registry as [`Process::start`] does, but only for clients with an identity.
    pub fn start_with_access_control(data_dir: &Path, extra_args: &[&str]) -> Self {
        let mut command = serve_command(data_dir);
        command.args(extra_args);
        Self::spawn(command)
    }

    /// Starts the registry with a small tmpfs for its data, in a separate mount namespace.
    pub fn start_on_small_disk(data_dir: &Path, size: &str) -> Self {
        Self::start_on_mount(data_dir, &format!("-t tmpfs -o size={size} tmpfs"), &[])
    }

    /// Starts the registry with its data on a file system in a separate mount namespace. `mount` contains the
    /// arguments for `mount` without the directory.
    pub fn start_on_mount(data_dir: &Path, mount: &str, extra_args: &[&str]) -> Self {
        assert!(nix::unistd::geteuid().is_root(), "this test requires root, because it mounts a file system");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &format!("mount {mount} \"$1\"; shift; exec \"$@\""), "sh"]);
        command.arg(data_dir).arg(env!("CARGO_BIN_EXE_wharf-registry"));
        command.args(["--allow-everyone", "--listen", "127.0.0.1:0", "--data-dir"]).arg(data_dir);
        command.args(extra_args);
        Self::spawn(command)
    }

    /// Starts a command and waits until the registry is ready.
    pub fn spawn(mut command: Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stderr.take().unwrap());
        let log = Arc::new(Mutex::new(String::new()));
        let (ready, when_ready) = std::sync::mpsc::channel();
        let seen = Arc::clone(&log);
        // The output is read until its end, so that the process never blocks on a full pipe.
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                seen.lock().unwrap().push_str(&format!("{line}\n"));
                if line.contains("registry is ready") {
                    let listen = line.split("listen=").nth(1).and_then(|rest| rest.split(' ').next());
                    let _ = ready.send(Ok(listen.unwrap().parse().unwrap()));
                }
            }
            let _ = ready.send(Err(seen.lock().unwrap().clone()));
        });
        match when_ready.recv_timeout(DEADLINE).expect("the registry reports when it is ready") {
            Ok(addr) => Process { child, addr, log },
            Err(log) => panic!("the registry did not start:\n{log}"),
        }
    }

    /// Returns what the registry has logged so far.
    pub fn log(&self) -> String {
        self.log.lock().unwrap().clone()
    }

    /// Opens a directory as the process sees it.
    pub fn open_directory(&self, path: &Path) -> File {
        File::open(format!("/proc/{}/root{}", self.child.id(), path.display())).unwrap()
    }

    /// Kills the process, like `kill -9`.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Stops the process, like `systemctl stop`. Returns whether it exited successfully.
    pub fn terminate(mut self) -> bool {
        let pid = nix::unistd::Pid::from_raw(self.child.id().try_into().unwrap());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        let mut ended = None;
        wait_until("the registry stopped", || {
            ended = self.child.try_wait().unwrap();
            ended.is_some()
        });
        ended.unwrap().success()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the command for a registry on a free loopback port.
fn serve_command(data_dir: &Path) -> Command {
    let mut command = command();
    command.args(["--listen", "127.0.0.1:0", "--data-dir"]).arg(data_dir);
    command
}

pub fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_wharf-registry"));
    command.env_remove("WHARF_TOKEN").env_remove("WHARF_LOG");
    command
}
