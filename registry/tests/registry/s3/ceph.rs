//! Starts a real S3 server: Ceph's gateway, with one monitor, and one storage daemon that keeps all objects
//! in memory. The tests on clusters include this file, too, so it uses nothing else of this crate.

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

pub const ACCESS_KEY: &str = "test-key";
pub const SECRET_KEY: &str = "test-secret";
/// Bucket that exists from the start.
pub const BUCKET: &str = "images";

/// S3 server on a loopback port.
pub struct S3Server {
    // The gateway ends first, because it needs the other daemons.
    gateway: Option<Daemon>,
    _storage: Daemon,
    _monitor: Daemon,
    directory: TempDir,
    port: u16,
}

impl S3Server {
    /// Starts the server and creates the bucket.
    pub fn start() -> Self {
        S3Server::start_with("")
    }

    /// Starts the server with further options of its web server, such as `ssl_endpoint`.
    pub fn start_with(options: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let monitor_port = free_port();
        let port = free_port();
        let root = directory.path().to_str().unwrap();
        let cluster = create_uuid();
        let monitor_address = format!("[v2:127.0.0.1:{monitor_port}/0]");
        let configuration = format!(
            "[global]
fsid = {cluster}
mon host = {monitor_address}
public addr = 127.0.0.1
cluster addr = 127.0.0.1
keyring = {root}/keyring
run dir = {root}
admin socket = {root}/$name.socket
log file = {root}/$name.log
mon data = {root}/monitor
osd data = {root}/storage
rgw data = {root}/gateway
osd objectstore = memstore
memstore device bytes = 2G
osd pool default size = 1
osd pool default min size = 1
osd pool default pg num = 4
osd pool default pgp num = 4
osd crush chooseleaf type = 0
osd class load list = *
osd class default list = *
# By default, the monitor refuses to run on a disk with less than 5% of free space, however large the disk is.
mon data avail crit = 0
mon allow pool size one = true
auth allow insecure global id reclaim = false
rgw frontends = beast endpoint=127.0.0.1:{port} {options}
"
        );
        std::fs::write(directory.path().join("ceph.conf"), configuration).unwrap();
        for name in ["monitor", "storage", "gateway"] {
            std::fs::create_dir(directory.path().join(name)).unwrap();
        }
        let run = |program: &str, arguments: &[&str]| run(directory.path(), program, arguments);
        let keys = format!("{root}/keyring");
        run(
            "ceph-authtool",
            &["--create-keyring", &keys, "--gen-key", "-n", "mon.", "--cap", "mon", "allow *"],
        );
        for name in ["client.admin", "osd.0"] {
            let rights = ["--cap", "mon", "allow *", "--cap", "osd", "allow *"];
            run("ceph-authtool", &[&[keys.as_str(), "--gen-key", "-n", name][..], &rights].concat());
        }
        let monitors = format!("{root}/monitors");
        run("monmaptool", &["--create", "--fsid", &cluster, "--addv", "a", &monitor_address, &monitors]);
        run("ceph-mon", &["-i", "a", "--mkfs", "--monmap", &monitors, "--keyring", &keys]);
        let monitor = Daemon::start(directory.path(), "ceph-mon", &["-i", "a"]);
        let disk = create_uuid();
        run("ceph", &["--connect-timeout", "30", "osd", "new", &disk]);
        run("ceph-osd", &["-i", "0", "--mkfs", "--osd-uuid", &disk]);
        let storage = Daemon::start(directory.path(), "ceph-osd", &["-i", "0"]);
        let user = ["user", "create", "--uid=test", "--display-name=test", "--access-key", ACCESS_KEY];
        run("radosgw-admin", &[&user[..], &["--secret-key", SECRET_KEY]].concat());
        let mut server = S3Server { gateway: None, _storage: storage, _monitor: monitor, directory, port };
        server.start_gateway();
        let credentials = format!("{ACCESS_KEY}:{SECRET_KEY}");
        let bucket = format!("{}/{BUCKET}", server.url());
        let signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &credentials];
        // S3 servers need the digest of the request's body. Some versions of curl, such as 7.88, do not send
        // it themselves.
        let digest = format!("x-amz-content-sha256: {}", hex::encode(Sha256::digest(b"")));
        let request = ["--silent", "--show-error", "--fail", "--noproxy", "*", "--request", "PUT", &bucket];
        run_in(&server, "curl", &[&signature[..], &["--header", &digest], &request].concat());
        server
    }

    /// Returns the address of the server.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Makes a registry use this server and no other one.
    pub fn configure(&self, registry: &mut Command) {
        let inherited = std::env::vars_os().map(|(name, _)| name);
        for name in inherited.filter(|name| name.to_string_lossy().starts_with("AWS_")) {
            registry.env_remove(name);
        }
        registry
            .env("AWS_ENDPOINT_URL", self.url())
            .env("AWS_REGION", "us-east-1")
            .env("AWS_ACCESS_KEY_ID", ACCESS_KEY)
            .env("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
            .env("NO_PROXY", "127.0.0.1");
    }

    /// Kills the gateway, like `kill -9`. Stored objects remain.
    pub fn kill_gateway(&mut self) {
        self.gateway = None;
    }

    /// Starts the gateway and waits until it accepts connections.
    pub fn start_gateway(&mut self) {
        self.gateway = Some(Daemon::start(self.directory.path(), "radosgw", &[]));
        let deadline = Instant::now() + Duration::from_secs(120);
        while TcpStream::connect(("127.0.0.1", self.port)).is_err() {
            assert!(Instant::now() < deadline, "the S3 server accepts no connections");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Stops the gateway without closing its connections, or lets it continue.
    pub fn pause_gateway(&self, is_paused: bool) {
        let signal = if is_paused { Signal::SIGSTOP } else { Signal::SIGCONT };
        kill(self.gateway.as_ref().unwrap().pid(), signal).unwrap();
    }
}

/// Running program; killed when dropped.
struct Daemon(Child);

impl Daemon {
    fn start(directory: &Path, program: &str, arguments: &[&str]) -> Self {
        let output = File::create(directory.join(format!("{program}.output"))).unwrap();
        let mut command = command(directory, program);
        // Without `-f`, the program continues in the background.
        command.arg("-f").args(arguments).stdout(output.try_clone().unwrap()).stderr(output);
        Daemon(
            command
                .stdin(Stdio::null())
                .spawn()
                .unwrap_or_else(|error| panic!("{}", explain(program, &error))),
        )
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().try_into().unwrap())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn run_in(server: &S3Server, program: &str, arguments: &[&str]) {
    run(server.directory.path(), program, arguments);
}

/// Runs a program until it ends.
fn run(directory: &Path, program: &str, arguments: &[&str]) {
    let output = command(directory, program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("{}", explain(program, &error)));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {error}");
}

fn command(directory: &Path, program: &str) -> Command {
    let configuration: PathBuf = directory.join("ceph.conf");
    let mut command = Command::new(program);
    command.current_dir(directory).env("CEPH_CONF", configuration);
    command
}

fn explain(program: &str, error: &std::io::Error) -> String {
    format!("this test needs {program} (apt-get install ceph-mon ceph-osd radosgw curl): {error}")
}

fn create_uuid() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap().trim().to_owned()
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}
