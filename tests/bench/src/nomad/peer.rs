//! Nomad in the comparison, with its fastest driver that isolates tasks: `exec`.
//!
//! By default, Nomad contacts its maker, Consul, and the metadata addresses of clouds. `agent.hcl` turns that
//! off, and its agents and its client run only in network namespaces without a way out.

use super::system::{APPLICATION, MACHINES, Request, System, Workload};
use crate::tools;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use wharf_tests::{Host, Process, Switch, busybox_rootfs, find_clusters_directory};

const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Cluster of Nomad. The fields are dropped in this order.
pub struct Nomad {
    servers: Vec<Machine>,
    nodes: Vec<Machine>,
    client: Host,
    switch: Switch,
    directory: TempDir,
    program: PathBuf,
    /// Index of the server that the client calls. It does not lead, so it outlives the loss of the leader.
    entry: usize,
}

/// Machine with one agent of Nomad.
struct Machine {
    process: Process,
    host: Host,
    directory: PathBuf,
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.process.kill();
        let cgroups = fs::read_to_string(self.directory.join("cgroups")).unwrap_or_default();
        let start = Instant::now();
        for tree in cgroups.lines().filter_map(|line| line.split(' ').next()) {
            // The kernel is still ending the other processes.
            while remove_cgroup(Path::new(tree)).is_err() && start.elapsed() < TIMEOUT {
                sleep(POLL_INTERVAL);
            }
        }
    }
}

fn remove_cgroup(cgroup: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(cgroup)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_cgroup(&path)?;
        }
    }
    fs::remove_dir(cgroup)
}

impl Nomad {
    /// Starts the servers and the nodes, and waits until all are ready.
    pub fn start() -> Result<Self> {
        let switch = Switch::new();
        let directory = TempDir::with_prefix_in("wharf-nomad-", find_clusters_directory())?;
        // Tasks do not run as root.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755))?;
        busybox_rootfs(&directory.path().join("root"));
        fs::write(directory.path().join("boot.sh"), include_str!("boot.sh"))?;
        let mut nomad = Nomad {
            servers: Vec::new(),
            nodes: Vec::new(),
            client: switch.add_host("client", 2),
            switch,
            directory,
            program: tools::find(tools::NOMAD)?,
            entry: 0,
        };
        nomad.run(&["tls", "ca", "create"])?;
        for role in ["-server", "-client", "-cli"] {
            nomad.run(&["tls", "cert", "create", role])?;
        }
        for number in 1..=u8::try_from(MACHINES)? {
            nomad.servers.push(nomad.boot(&format!("c{number}"), 10 + number, "server")?);
        }
        // A node that registers before the servers have their key tries again only after 15 seconds.
        nomad.wait_for_list("/v1/operator/keyring/keys", |keys| !keys.is_empty())?;
        for number in 1..=u8::try_from(MACHINES)? {
            nomad.nodes.push(nomad.boot(&format!("a{number}"), 30 + number, "client")?);
        }
        let is_ready =
            |node: &&Value| node["Status"] == "ready" && node["Drivers"]["exec"]["Healthy"] == true;
        nomad.wait_for_list("/v1/nodes", |nodes| nodes.iter().filter(is_ready).count() == MACHINES)?;
        nomad.entry = usize::from(nomad.find_leader()?.address == nomad.servers[0].host.address);
        Ok(nomad)
    }

    /// Starts an agent with the role `server` or `client`, on a new host whose address ends with `last`.
    fn boot(&self, name: &str, last: u8, role: &str) -> Result<Machine> {
        let host = self.switch.add_host(name, last);
        let directory = self.directory.path().join(name);
        fs::create_dir(&directory)?;
        let settings = include_str!("agent.hcl")
            .replace("NAME", name)
            .replace("ADDRESS", &host.address)
            .replace("ROLE", role)
            .replace("IS_SERVER", &(role == "server").to_string())
            .replace("IS_CLIENT", &(role == "client").to_string())
            .replace("DIRECTORY", &self.directory.path().to_string_lossy());
        fs::write(directory.join("agent.hcl"), settings)?;
        let mut command = host.command("sh");
        command.env_clear().env("PATH", PATH).arg(self.directory.path().join("boot.sh"));
        command.arg(&self.program).arg(&directory).arg(format!("wharf-nomad-{}-{name}", std::process::id()));
        Ok(Machine { process: Process::spawn(command, &directory.join("log")), host, directory })
    }

    /// Returns a command of Nomad's client.
    fn create_command(&self, args: &[&str]) -> Command {
        let mut command = self.client.command(&self.program.to_string_lossy());
        command.args(args).current_dir(self.directory.path()).env_clear().envs([
            ("PATH", PATH),
            ("CHECKPOINT_DISABLE", "1"),
            ("NOMAD_CACERT", "nomad-agent-ca.pem"),
            ("NOMAD_CLIENT_CERT", "global-cli-nomad.pem"),
            ("NOMAD_CLIENT_KEY", "global-cli-nomad-key.pem"),
            ("NOMAD_TLS_SERVER_NAME", "server.global.nomad"),
        ]);
        if let Some(server) = self.servers.get(self.entry) {
            command.env("NOMAD_ADDR", format!("https://{}:4646", server.host.address));
        }
        command
    }

    fn run(&self, args: &[&str]) -> Result<Vec<u8>> {
        let output = self.create_command(args).output()?;
        ensure!(output.status.success(), "nomad {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    fn read_api(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.run(&["operator", "api", path])?)?)
    }

    /// Waits until a list of the API meets a condition.
    fn wait_for_list(&self, path: &str, is_met: impl Fn(&[Value]) -> bool) -> Result<()> {
        let start = Instant::now();
        loop {
            let response = self.read_api(path);
            if matches!(&response, Ok(Value::Array(list)) if is_met(list)) {
                return Ok(());
            }
            let machines = self.servers.iter().take(1).chain(self.nodes.first());
            ensure!(
                start.elapsed() < TIMEOUT,
                "Nomad's {path} stays {response:?}\n{}",
                Vec::from_iter(machines.map(|machine| machine.process.output())).concat()
            );
            sleep(POLL_INTERVAL);
        }
    }

    /// Writes the job, and returns its path.
    fn write_job(&self, workload: Workload) -> Result<&'static str> {
        let Workload { services, replicas, parallelism, .. } = workload;
        let arguments = workload.format_arguments();
        let groups = (0..services).map(|index| {
            format!(
                r#"group "s{index}" {{
  count = {replicas}
  update {{
    max_parallel = {parallelism}
    health_check = "task_states"
    min_healthy_time = "1s"
  }}
  ephemeral_disk {{ size = 10 }}
  task "main" {{
    driver = "exec"
    kill_signal = "SIGKILL"
    config {{
      command = "/bin/busybox"
      args = {arguments}
    }}
    resources {{
      cpu = 1
      memory = 64
    }}
    logs {{
      max_files = 1
      max_file_size = 1
    }}
  }}
}}
"#
            )
        });
        let job = format!("job \"{APPLICATION}\" {{\n{}}}\n", Vec::from_iter(groups).concat());
        fs::write(self.directory.path().join("job.hcl"), job)?;
        Ok("job.hcl")
    }

    fn find_first_node_id(&self) -> Result<String> {
        let nodes = self.read_api("/v1/nodes")?;
        let node = nodes.as_array().into_iter().flatten().find(|node| node["Name"] == "a1");
        Ok(node.and_then(|node| node["ID"].as_str()).context("Nomad has no node a1")?.to_owned())
    }
}

impl System for Nomad {
    fn prepare(&self, request: Request) -> Result<Command> {
        let create = |args: &[&str]| self.create_command(args);
        Ok(match request {
            Request::Apply(workload) => create(&["job", "run", "-detach", self.write_job(workload)?]),
            Request::Plan(workload) => create(&["job", "plan", self.write_job(workload)?]),
            Request::Scale(replicas) => {
                create(&["job", "scale", "-detach", APPLICATION, "s0", &replicas.to_string()])
            }
            Request::ListTasks => create(&["job", "allocs", APPLICATION]),
            Request::ListNodes => create(&["node", "status"]),
            Request::Drain => {
                create(&["node", "drain", "-enable", "-yes", "-detach", &self.find_first_node_id()?])
            }
            Request::Remove => create(&["job", "stop", "-purge", "-yes", "-detach", APPLICATION]),
        })
    }

    fn plan_exit_code(&self) -> i32 {
        1
    }

    fn wait_until_settled(&self) -> Result<()> {
        // Nomad refuses to scale a job during its deployment.
        self.wait_for_list("/v1/deployments", |all| {
            all.iter().all(|deployment| deployment["Status"] != "running")
        })
    }

    fn add_host(&self, name: &str, last: u8) -> Host {
        self.switch.add_host(name, last)
    }

    fn first_node(&self) -> &Host {
        &self.nodes[0].host
    }

    fn find_leader(&self) -> Result<&Host> {
        let leader = self.read_api("/v1/status/leader")?;
        let mut hosts = self.servers.iter().map(|server| &server.host);
        hosts.find(|host| leader == format!("{}:4647", host.address)).context("Nomad has no leader")
    }

    fn list_hosts(&self) -> Vec<&Host> {
        self.servers.iter().chain(&self.nodes).map(|machine| &machine.host).collect()
    }
}
