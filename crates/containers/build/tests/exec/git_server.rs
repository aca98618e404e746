//! Git repositories over HTTP on the loopback interface.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;

/// Largest size of a request in bytes.
const MAX_BODY: usize = 1 << 24;

/// Path and `Authorization` header of a request.
type ReceivedRequest = (String, Option<String>);

/// Server for the repositories in a directory.
pub struct GitServer {
    address: SocketAddr,
    directory: Arc<tempfile::TempDir>,
    pub requests: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl GitServer {
    /// Starts a server that runs `git http-backend`, or only sends files if `is_static` is set.
    pub async fn start(is_static: bool) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = GitServer {
            address: listener.local_addr().unwrap(),
            directory: Arc::new(tempfile::tempdir().unwrap()),
            requests: Arc::default(),
        };
        let directory = server.directory.clone();
        let requests = server.requests.clone();
        let app = axum::Router::new().fallback(move |request: Request| {
            let directory = directory.clone();
            let authorization = request.headers().get(header::AUTHORIZATION);
            let authorization = authorization.map(|value| value.to_str().unwrap().to_owned());
            requests.lock().push((request.uri().path().to_owned(), authorization));
            async move {
                if is_static {
                    send_file(directory.path(), request.uri().path())
                } else {
                    run_backend(directory.path(), request).await
                }
            }
        });
        tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        server
    }

    /// Returns the address of a repository.
    pub fn url(&self, name: &str) -> String {
        format!("http://{}/{name}.git", self.address)
    }

    /// Creates a repository with a first commit.
    pub fn create(&self, name: &str, files: &[(&str, &str)]) -> Repository {
        let path = self.directory.path().join(format!("{name}.git"));
        std::fs::create_dir(&path).unwrap();
        let repository = Repository(path);
        repository.git(&["init", "-q", "-b", "main"]);
        repository.commit(files);
        repository
    }
}

/// Repository with a working tree, so that files can be committed to it.
pub struct Repository(PathBuf);

impl Repository {
    /// Runs `git` in the repository, and returns its output.
    pub fn git(&self, arguments: &[&str]) -> String {
        let identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com"];
        let output = Command::new("git").args(identity).args(arguments).current_dir(&self.0).output();
        let output = output.expect("install git");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Writes files and commits them. Returns the ID of the commit. A name that starts with `bin/` is
    /// executable.
    pub fn commit(&self, files: &[(&str, &str)]) -> String {
        use std::os::unix::fs::PermissionsExt;
        for (name, text) in files {
            let path = self.0.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, text).unwrap();
            let mode = if name.starts_with("bin/") { 0o700 } else { 0o600 };
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        }
        self.git(&["add", "-A"]);
        self.git(&["commit", "-q", "-m", "Change files"]);
        // Clients of a server that only sends files need this list.
        self.git(&["update-server-info"]);
        self.git(&["rev-parse", "HEAD"])
    }
}

/// Returns the file for a path. The files of `NAME.git` are in its directory `.git`.
fn send_file(directory: &Path, path: &str) -> Response {
    let (repository, file) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    match std::fs::read(directory.join(repository).join(".git").join(file)) {
        Ok(bytes) => Response::new(bytes.into()),
        Err(_) => Response::builder().status(StatusCode::NOT_FOUND).body(Body::empty()).unwrap(),
    }
}

/// Runs `git http-backend`, which is a CGI program.
async fn run_backend(directory: &Path, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let header = |name: &str| head.headers.get(name).map_or("", |value| value.to_str().unwrap());
    let mut backend = tokio::process::Command::new("git")
        .arg("http-backend")
        .env("GIT_PROJECT_ROOT", directory)
        .env("GIT_HTTP_EXPORT_ALL", "1")
        // The repositories have working trees, so the server finds their data in `.git`.
        .env("PATH_INFO", head.uri.path().replacen(".git/", ".git/.git/", 1))
        .env("REQUEST_METHOD", head.method.as_str())
        .env("QUERY_STRING", head.uri.query().unwrap_or_default())
        .env("CONTENT_TYPE", header("content-type"))
        .env("HTTP_CONTENT_ENCODING", header("content-encoding"))
        .env("GIT_PROTOCOL", header("git-protocol"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let body = to_bytes(body, MAX_BODY).await.unwrap();
    let mut input = backend.stdin.take().unwrap();
    // The program may end without reading the whole request.
    let _ = input.write_all(&body).await;
    drop(input);
    let output = backend.wait_with_output().await.unwrap().stdout;
    let end = output.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap();
    let mut response = Response::builder();
    for line in std::str::from_utf8(&output[..end]).unwrap().lines() {
        let (name, value) = line.split_once(": ").unwrap();
        response = match name {
            "Status" => response.status(value.split(' ').next().unwrap()),
            _ => response.header(name, value),
        };
    }
    response.body(output[end + 4..].to_vec().into()).unwrap()
}
