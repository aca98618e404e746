//! Starts and stops the agents of a cluster.

use super::Cluster;
use crate::{
    host::Host,
    process::{Process, is_running},
};
use std::path::PathBuf;

impl Cluster {
    /// Starts an agent. `token` is its join token, or empty if it has joined before.
    pub fn start_agent_with_token(&mut self, index: usize, token: &str) {
        self.spawn_agent(index, token, &self.controller_addresses());
    }

    /// Starts an agent that has run before with these options, and without its usual `--advertise`.
    pub fn start_agent_with_options(&mut self, index: usize, options: &[&str]) {
        self.spawn_agent_with_options(index, "", &self.controller_addresses(), options);
    }

    /// Starts an agent with these addresses of controllers. `token` is its join token, or empty if it has
    /// joined before.
    fn spawn_agent(&mut self, index: usize, token: &str, controllers: &[String]) {
        let address = self.agents[index].host.address.clone();
        self.spawn_agent_with_options(index, token, controllers, &["--advertise", &address]);
    }

    fn spawn_agent_with_options(
        &mut self,
        index: usize,
        token: &str,
        controllers: &[String],
        options: &[&str],
    ) {
        let member = &self.agents[index];
        let mut args = [
            "--join",
            &controllers.join(","),
            "--name",
            &member.name,
            "--data-dir",
            &self.path(&member.name),
            "--run-dir",
            &self.run_dir(&member.name),
        ]
        .map(str::to_owned)
        .to_vec();
        args.extend(options.iter().map(|option| (*option).to_owned()));
        args.extend(self.options.agent_args.iter().cloned());
        let path = self.options.agent_path.as_str();
        // No agent may find the Docker of the machine that runs the tests.
        let docker = format!("unix://{}/socket", self.dockerd_dir(index).display());
        let mut env = vec![("WHARF_TOKEN", token), ("PATH", path), ("DOCKER_HOST", docker.as_str())];
        env.retain(|(_, value)| !value.is_empty());
        env.extend(self.options.agent_env.iter().map(|(name, value)| (*name, value.as_str())));
        let log = self.log_path(&member.name);
        let process = Process::start(&member.host, &self.bin.join("wharf-agent"), &args, &env, &log);
        self.agents[index].process = Some(process);
    }

    /// Replaces the additional arguments of the agents that start from now on.
    pub fn set_agent_args(&mut self, args: &[&str]) {
        self.options.agent_args = args.iter().map(ToString::to_string).collect();
    }

    /// Starts an agent that has run before.
    pub fn start_agent(&mut self, index: usize) {
        self.start_agent_with_token(index, "");
    }

    /// Starts an agent that was reset. It joins as a new node.
    pub fn join_agent(&mut self, index: usize) {
        let token = self.run_ok(&["token", "show", "--role", "agent"]);
        self.start_agent_with_token(index, token.trim());
    }

    /// Starts an agent that has run before and gives it only these addresses of controllers.
    pub fn start_agent_with_controllers(&mut self, index: usize, controllers: &[String]) {
        self.spawn_agent(index, "", controllers);
    }

    /// Kills an agent with SIGKILL. Its containers keep running.
    pub fn kill_agent(&mut self, index: usize) {
        if let Some(mut process) = self.agents[index].process.take() {
            process.kill();
        }
    }

    /// Returns the names of the running agents that have had no session since their start.
    pub(crate) fn list_starting_agents(&self) -> Vec<&str> {
        let is_starting = |process: &Process| {
            is_running(process.pid()) && !process.has_logged("connected to the leading controller")
        };
        let starting = self.agents.iter().filter(|agent| agent.process.as_ref().is_some_and(is_starting));
        starting.map(|agent| agent.name.as_str()).collect()
    }

    /// Returns the process of an agent if it runs.
    #[must_use]
    pub fn agent(&self, index: usize) -> Option<&Process> {
        self.agents[index].process.as_ref()
    }

    /// Returns an agent's run and data directories.
    #[must_use]
    pub fn agent_dirs(&self, index: usize) -> (PathBuf, PathBuf) {
        let name = &self.agents[index].name;
        (self.run_dir(name).into(), self.path(name).into())
    }

    /// Returns the directory of the dockerd that a test may start beside an agent.
    pub(crate) fn dockerd_dir(&self, index: usize) -> PathBuf {
        self.path(&format!("dockerd-{}", self.agents[index].name)).into()
    }

    /// Returns the host of an agent.
    #[must_use]
    pub fn agent_host(&self, index: usize) -> &Host {
        &self.agents[index].host
    }
}
