//! Starts, stops and recovers the controllers of a cluster.

use super::{Cluster, Member};
use crate::{host::Host, process::Process, view::ControllerView, wait::wait_for};
use nix::sys::signal::Signal;
use std::{
    fs,
    process::{Output, Stdio},
};

impl Cluster {
    /// Starts a controller. `mode_args` are the arguments that create a cluster or join one, `env` are
    /// additional environment variables.
    pub(crate) fn spawn_controller(&mut self, index: usize, mode_args: &[String], env: &[(&str, &str)]) {
        let member = &self.controllers[index];
        let mut args = mode_args.to_vec();
        args.extend(
            [
                "--name",
                &member.name,
                "--listen",
                "0.0.0.0:7400",
                "--advertise",
                &format!("{}:7400", member.host.address),
                "--data-dir",
                &self.path(&member.name),
                "--admin-context",
                &self.path("admin.json"),
            ]
            .map(str::to_owned),
        );
        args.extend(self.options.controller_args.iter().cloned());
        let mut env = env.to_vec();
        if !self.options.has_real_timeouts {
            // A test's own `--missed-heartbeats` overrides the variable.
            env.push(("WHARF_MISSED_HEARTBEATS", "600"));
        }
        let log = self.log_path(&member.name);
        let process = Process::start(&member.host, &self.bin.join("wharf-controller"), &args, &env, &log);
        self.controllers[index].process = Some(process);
    }

    /// Starts a controller that has run before, with the arguments of its first start. It continues with its
    /// data and ignores `--bootstrap` and `--join`.
    pub fn start_controller(&mut self, index: usize) {
        self.start_controller_with_env(index, &[]);
    }

    /// Starts such a controller with additional environment variables.
    pub fn start_controller_with_env(&mut self, index: usize, env: &[(&str, &str)]) {
        let mode_args = if index == 0 {
            vec!["--bootstrap".to_owned()]
        } else {
            vec!["--join".to_owned(), format!("{}:7400", self.controllers[0].host.address)]
        };
        self.spawn_controller(index, &mode_args, env);
    }

    /// Replaces [`Options::controller_args`](super::Options) for the controllers that start from now on.
    pub fn set_controller_args(&mut self, args: &[&str]) {
        self.options.controller_args = args.iter().map(ToString::to_string).collect();
    }

    /// Starts a controller with its existing data, if any, and these arguments instead of the usual ones.
    pub fn start_controller_with_args(&mut self, index: usize, mode_args: &[&str]) {
        let mode_args: Vec<String> = mode_args.iter().map(ToString::to_string).collect();
        self.spawn_controller(index, &mode_args, &[]);
    }

    /// Starts a controller without data, which joins the cluster through the controller `through`.
    pub fn join_controller(&mut self, index: usize, through: usize) {
        let token = self.token("controller");
        let through = format!("{}:7400", self.controllers[through].host.address);
        self.spawn_controller(index, &["--join".to_owned(), through], &[("WHARF_TOKEN", &token)]);
    }

    /// Adds a controller on a new host, which joins through the controller `through`. Returns its index.
    pub fn add_controller(&mut self, through: usize) -> usize {
        let index = self.controllers.len();
        let name = format!("c{}", index + 1);
        // Last byte of the host's address. The first controller has 11.
        let last = u8::try_from(11 + index).expect("a test has few controllers");
        self.controllers.push(Member { host: self.switch.add_host(&name, last), name, process: None });
        self.join_controller(index, through);
        index
    }

    /// Deletes the data of a stopped controller.
    ///
    /// # Panics
    /// If that fails.
    pub fn delete_controller_data(&self, index: usize) {
        fs::remove_dir_all(self.path(&self.controllers[index].name)).expect("the data can be removed");
    }

    /// Runs `wharf-controller --recover` on a controller's data.
    ///
    /// # Panics
    /// If it cannot be run.
    pub fn recover_controller(&self, index: usize, args: &[&str]) -> Output {
        self.run_recovery(&[], index, args)
    }

    /// Runs the recovery and kills it with SIGKILL just before its `nth` call of `syscall`. Requires strace.
    ///
    /// # Panics
    /// If it cannot be run.
    pub fn recover_controller_killed(
        &self,
        index: usize,
        args: &[&str],
        syscall: &str,
        nth: usize,
    ) -> Output {
        let trace = format!("--trace={syscall}");
        let kill = format!("--inject={syscall}:signal=SIGKILL:when={nth}");
        let strace = ["strace", "--follow-forks", "--output=/dev/null", &trace, &kill];
        self.run_recovery(&strace, index, args)
    }

    /// Runs the recovery of a controller. If `tracer` is not empty, this command starts the program.
    fn run_recovery(&self, tracer: &[&str], index: usize, args: &[&str]) -> Output {
        let member = &self.controllers[index];
        let program = self.bin.join("wharf-controller");
        let program = program.to_str().expect("the path of the build is UTF-8");
        let mut words = tracer.iter().copied().chain([program]);
        let mut command = member.host.command(words.next().expect("there is a program"));
        command.args(words).args(["--recover", "--data-dir", &self.path(&member.name)]).args(args);
        command.stdin(Stdio::null()).output().expect("nsenter can be run")
    }

    /// Kills a controller with SIGKILL.
    pub fn kill_controller(&mut self, index: usize) {
        if let Some(mut process) = self.controllers[index].process.take() {
            process.kill();
        }
    }

    /// Stops a controller with SIGTERM and waits until it has exited.
    pub fn stop_controller(&mut self, index: usize) {
        if let Some(mut process) = self.controllers[index].process.take() {
            process.signal(Signal::SIGTERM);
            process.wait();
        }
    }

    /// Returns whether a started controller has exited by itself.
    pub fn has_controller_exited(&mut self, index: usize) -> bool {
        self.controllers[index].process.as_mut().is_some_and(Process::has_exited)
    }

    /// Waits until a controller exits by itself and returns its exit code.
    ///
    /// # Panics
    /// If it does not exit in time.
    pub fn wait_for_controller_exit(&mut self, index: usize, seconds: u64) -> i32 {
        let member = &mut self.controllers[index];
        let mut process = member.process.take().expect("it was started");
        wait_for("the controller exits", seconds, || process.exit_code())
    }

    /// Returns the process of a controller if it runs.
    #[must_use]
    pub fn controller(&self, index: usize) -> Option<&Process> {
        self.controllers[index].process.as_ref()
    }

    /// Waits for a leader and returns its index.
    #[must_use]
    pub fn leader(&self) -> usize {
        wait_for("there is a leader", 30, || self.find_leader("20s"))
    }

    /// Returns the index of the leader if there is one within `timeout`, for example `5s`.
    #[must_use]
    pub fn find_leader(&self, timeout: &str) -> Option<usize> {
        let all: Vec<ControllerView> =
            self.try_json(&["get", "controllers", "-o", "json", "--timeout", timeout])?;
        let leader = all.into_iter().find(|controller| controller.role == "leader")?;
        self.controllers.iter().position(|member| member.name == leader.name)
    }

    /// Returns `host:port` of every controller.
    #[must_use]
    pub fn controller_addresses(&self) -> Vec<String> {
        self.controllers.iter().map(|member| format!("{}:7400", member.host.address)).collect()
    }

    /// Returns the host of a controller.
    #[must_use]
    pub fn controller_host(&self, index: usize) -> &Host {
        &self.controllers[index].host
    }

    /// Requests a path at a controller's port for metrics, with a token unless it is empty. Returns the
    /// status and the body.
    ///
    /// # Panics
    /// If curl cannot be run.
    #[must_use]
    pub fn read_metrics_port(&self, index: usize, path: &str, token: &str) -> (u16, String) {
        let address = self.controller_addresses()[index].replace(":7400", ":7480");
        let mut curl = self.client_host().command("curl");
        curl.args([
            "-s",
            "--noproxy",
            "*",
            "-w",
            "%{http_code}",
            "--cacert",
            &self.path("c1/identity/ca.pem"),
        ]);
        if !token.is_empty() {
            curl.args(["--oauth2-bearer", token]);
        }
        let output = curl.arg(format!("https://{address}{path}")).output().expect("curl can be run");
        assert!(output.status.success(), "{address}{path} does not answer: {output:?}");
        let mut body = String::from_utf8_lossy(&output.stdout).into_owned();
        let status = body.split_off(body.len().saturating_sub(3));
        (status.parse().expect("curl prints the status"), body)
    }
}
