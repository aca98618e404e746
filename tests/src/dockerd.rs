//! A real dockerd with its own namespaces for mounts and processes, and its own network or that of a host. It
//! has no route to the outside, and shares no file or socket with another Docker daemon.

use crate::{
    cluster::Cluster, docker::find_clients, host::Host, node_resources::children, process::Process,
    wait::wait_until,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// First process of the machine.
const BOOT: &str = r#"set -e
# Copies of the mounts of other tests would keep their file systems and loop devices busy.
findmnt -rno TARGET | grep -E '^(/tmp|/var/tmp|/run)/' | sort -r | while read -r path; do
    case "$DIRECTORY/ $PROGRAMS/" in *"$path/"*) ;; *) echo "$path" ;; esac
done | xargs -r umount -cnl || true
mount -nt tmpfs run /run
mkdir /run/programs
mount -n --bind "$PROGRAMS" /run/programs
PATH=/run/programs/usr/sbin:/run/programs/usr/bin:$PATH
# containerd creates a directory there.
mount -nt tmpfs opt /opt
ip link set lo up
[ -z "$ADDRESS" ] || ip address add "$ADDRESS/32" dev lo
echo "$SETTINGS" >/run/daemon.json
echo nobody:200000:65536 >/run/ranges
case $SETTINGS in *userns*) for file in /etc/subuid /etc/subgid; do mount -n --bind /run/ranges $file; done ;; esac
# With this variable, dockerd loads no AppArmor profile into the kernel. With --dns, unknown names fail at once.
container=test exec docker-init -- dockerd --config-file /run/daemon.json --log-level warn --group root \
    --host "unix://$DIRECTORY/socket" --host unix:///run/docker.sock --pidfile /run/docker.pid \
    --data-root "$DIRECTORY/data" --exec-root /run/docker \
    --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "/$CGROUP" \
    --default-address-pool base=10.200.0.0/16,size=24 --dns 127.0.0.1 $OPTIONS"#;

/// Version and settings of a dockerd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// Version 20.10.
    Debian12,
    /// Version 26, with the classic store of images.
    Debian13,
    /// Version 26, with containerd's store of images.
    ContainerdStore,
    /// Version 28 or later, with containerd's store of images. Its clients can build with BuildKit.
    Current,
    /// Version 28 or later, with the classic store of images.
    CurrentWithClassicStore,
    /// Version 26, with `userns-remap`.
    UserNamespaces,
}

/// Network of a dockerd.
#[derive(Debug)]
enum Network {
    /// A new one with this address.
    Own(String),
    /// The file of a host's namespace, and the options with which dockerd serves or reaches other hosts.
    OfHost { file: PathBuf, options: String },
}

/// Running dockerd. Dropping it ends its containers.
#[derive(Debug)]
pub struct Dockerd {
    directory: PathBuf,
    engine: Engine,
    network: Network,
    machine: Process,
}

impl Dockerd {
    /// Starts a machine with this IPv4 address, and waits until its dockerd responds. Its data is in
    /// `directory`, which the caller deletes.
    ///
    /// # Panics
    /// If dockerd is not installed, or does not start.
    #[must_use]
    pub fn start(directory: &Path, address: &str) -> Self {
        Dockerd::start_in(directory, Engine::Debian13, Network::Own(address.to_owned()))
    }

    /// Starts the dockerd that an agent finds on its machine. Drop it before the cluster.
    ///
    /// # Panics
    /// If dockerd is not installed, or does not start.
    #[must_use]
    pub fn start_on_node(cluster: &Cluster, agent: usize, engine: Engine) -> Self {
        let network = Network::OfHost { file: cluster.agent_host(agent).network(), options: String::new() };
        Dockerd::start_in(&cluster.dockerd_dir(agent), engine, network)
    }

    /// Starts a dockerd on `host`, with further options that are separated by spaces. Its data is in
    /// `directory`, whose last name no other dockerd may have.
    ///
    /// # Panics
    /// If dockerd is not installed, or does not start.
    #[must_use]
    pub fn start_on_host(directory: &Path, host: &Host, engine: Engine, options: &str) -> Self {
        Dockerd::start_in(
            directory,
            engine,
            Network::OfHost { file: host.network(), options: options.to_owned() },
        )
    }

    fn start_in(directory: &Path, engine: Engine, network: Network) -> Self {
        fs::create_dir_all(directory).expect("a directory can be created");
        let machine = boot(directory, engine, &network);
        let dockerd = Dockerd { directory: directory.to_owned(), engine, network, machine };
        dockerd.wait_until_ready();
        dockerd
    }

    /// Cuts the power, starts the machine again, and waits until its dockerd responds.
    pub fn reboot(&mut self) {
        self.cut_power();
        self.machine = boot(&self.directory, self.engine, &self.network);
        self.wait_until_ready();
    }

    /// Returns the file of the machine's network namespace.
    #[must_use]
    pub fn network(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.machine.pid()).into()
    }

    /// Returns a command of the newest `docker` or `docker-compose` for this dockerd.
    ///
    /// # Panics
    /// If they are not installed.
    #[must_use]
    pub fn client_command(&self, program: &str) -> Command {
        let mut command = Command::new(find_clients("newest-docker-clients").join("bin").join(program));
        command.env_clear().env("DOCKER_CONFIG", self.directory.join("client")).env("HOME", &self.directory);
        command.env("DOCKER_HOST", format!("unix://{}/socket", self.directory.display()));
        command
    }

    /// Runs `docker` and returns its standard output.
    ///
    /// # Panics
    /// If it fails.
    pub fn run_ok(&self, args: &[&str]) -> String {
        let output = self.client_command("docker").args(args).output().expect("docker can be run");
        assert!(output.status.success(), "docker {args:?}: {output:?}\n{}", self.machine.output());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Like [`Dockerd::run_ok`], with arguments that are separated by spaces.
    pub fn run_line(&self, line: &str) -> String {
        self.run_ok(&Vec::from_iter(line.split(' ')))
    }

    /// Returns what it has, and its warnings and errors. Also works while it is down.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for line in ["ps --all", "volume ls", "network ls", "image ls"] {
            if let Ok(output) = self.client_command("docker").args(line.split(' ')).output() {
                text += &String::from_utf8_lossy(&[output.stdout, output.stderr].concat());
            }
        }
        let log = self.machine.output();
        let lines = Vec::from_iter(log.lines().filter(|line| !line.contains("level=info")));
        text + &lines[lines.len().saturating_sub(15)..].join("\n")
    }

    fn wait_until_ready(&self) {
        let ask = || {
            let output = self.client_command("docker").arg("ps").output().expect("docker can be run");
            (output.status.success(), self.machine.output())
        };
        wait_until("dockerd responds", 30, ask, |(is_ready, _)| *is_ready);
    }

    /// Kills the first process. The kernel then ends all others, and removes the mounts and the network.
    /// [`Dockerd::reboot`] starts it again.
    pub fn cut_power(&mut self) {
        // The id of an ended process may belong to another one by now.
        let first = if self.machine.has_exited() { Vec::new() } else { children(&[self.machine.pid()]) };
        for pid in first {
            // The process may have ended by itself.
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
        }
        self.machine.wait();
        let root = Path::new("/sys/fs/cgroup");
        // With cgroup v1, each resource has its own hierarchy.
        let hierarchies = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
        for parent in hierarchies.chain([root.to_owned()]).map(|path| path.join(name_cgroup(&self.directory)))
        {
            let containers = fs::read_dir(&parent).into_iter().flatten().flatten().map(|entry| entry.path());
            for path in containers.chain([parent]) {
                // Most entries are files, which go with their cgroup.
                let _ = fs::remove_dir(path);
            }
        }
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        self.cut_power();
    }
}

fn name_cgroup(directory: &Path) -> String {
    format!("wharf-test-{}-{}", directory.file_name().unwrap_or_default().display(), std::process::id())
}

fn boot(directory: &Path, engine: Engine, network: &Network) -> Process {
    let classic = r#"{"storage-driver": "overlay2"}"#;
    let containerd = r#"{"features": {"containerd-snapshotter": true}}"#;
    let (tool, settings) = match engine {
        Engine::Debian12 => ("old-dockerd", classic),
        Engine::Debian13 => ("dockerd", classic),
        Engine::ContainerdStore => ("dockerd", containerd),
        Engine::Current => ("current-dockerd", containerd),
        Engine::CurrentWithClassicStore => ("current-dockerd", classic),
        Engine::UserNamespaces => {
            ("dockerd", r#"{"storage-driver": "overlay2", "userns-remap": "nobody:nogroup"}"#)
        }
    };
    let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target").join(tool);
    if engine == Engine::Current {
        let settings =
            serde_json::json!({"cliPluginsExtraDirs": [programs.join("usr/libexec/docker/cli-plugins")]});
        fs::create_dir_all(directory.join("client")).expect("a directory can be created");
        fs::write(directory.join("client/config.json"), settings.to_string()).expect("a file can be written");
    }
    assert!(programs.join("complete").exists(), "deploy/test all creates {}", programs.display());
    let mut command = Command::new("setpriv");
    // A proxy in the test's variables must not get requests of dockerd.
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("CGROUP", name_cgroup(directory));
    command.env("DIRECTORY", directory).env("PROGRAMS", programs).env("SETTINGS", settings);
    // The machine ends with the calling thread, also if the test is killed.
    command.arg("--pdeathsig=KILL");
    match network {
        Network::Own(address) => command.args(["unshare", "--net"]).env("ADDRESS", address),
        Network::OfHost { file, options } => {
            command.args(["nsenter", &format!("--net={}", file.display()), "unshare"]).env("OPTIONS", options)
        }
    };
    command.args(["--pid", "--kill-child", "--mount-proc", "--propagation=private", "sh", "-c", BOOT]);
    Process::spawn(command, &directory.join("log"))
}
