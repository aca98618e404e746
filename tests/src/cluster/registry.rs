//! Registry of a test cluster.

use super::Cluster;
use crate::{host::Host, process::Process, wait::wait_for};
use std::fs;

impl Cluster {
    /// Starts the registry with a join token, and waits until it responds. It logs every request, because
    /// tests read them.
    pub(super) fn start_registry(&mut self, token: &str) {
        let process = self.run_registry(&self.registry.host, "registry", token, &[]);
        self.registry.process = Some(process);
        wait_for("the registry responds", 30, || self.run(&["image", "ls"]).status.success().then_some(()));
    }

    /// Starts an empty registry on a host with this last number of its address. It has its own log and data,
    /// by its name.
    #[must_use]
    pub fn start_other_registry(&self, name: &str, last: u8) -> (Host, Process) {
        let host = self.add_host(name, last);
        let process = self.run_registry(&host, name, &self.token("registry"), &[]);
        (host, process)
    }

    /// Starts a standby of the cluster's registry. It continues with the data of its name, if there is any.
    #[must_use]
    pub fn start_standby_registry(&self, host: &Host, name: &str) -> Process {
        self.start_standby_registry_with(host, name, &[])
    }

    /// Like [`Cluster::start_standby_registry`], with further options.
    #[must_use]
    pub fn start_standby_registry_with(&self, host: &Host, name: &str, options: &[&str]) -> Process {
        let primary = self.registry_address();
        let options = [&["--standby-for", primary.as_str()][..], options].concat();
        self.run_registry(host, name, &self.token("registry"), &options)
    }

    /// Cuts the power of the registry's machine, which then answers no packet.
    pub fn cut_registry_power(&mut self) {
        self.registry.host.disconnect();
        self.kill_registry();
    }

    /// Starts that machine again.
    pub fn restore_registry_power(&mut self) {
        self.registry.host.reconnect();
        self.registry.process =
            Some(self.run_registry(&self.registry.host, "registry", &self.token("registry"), &[]));
    }

    /// Returns the registry's machine.
    #[must_use]
    pub fn registry_host(&self) -> &Host {
        &self.registry.host
    }

    fn run_registry(&self, host: &Host, name: &str, token: &str, options: &[&str]) -> Process {
        let args: Vec<String> = [
            "--join",
            &format!("{}:7400", self.controllers[0].host.address),
            "--listen",
            "0.0.0.0:5000",
            "--advertise",
            &host.address,
            "--data-dir",
            &self.path(name),
            "--log",
            "info,wharf_registry::api=debug",
        ]
        .iter()
        .chain(options)
        .map(|word| (*word).to_owned())
        .collect();
        Process::start(
            host,
            &self.bin.join("wharf-registry"),
            &args,
            &[("WHARF_TOKEN", token)],
            &self.log_path(name),
        )
    }

    /// Kills the registry.
    pub fn kill_registry(&mut self) {
        if let Some(mut process) = self.registry.process.take() {
            process.kill();
        }
    }

    /// Returns the registry's log, which contains every request.
    ///
    /// # Panics
    /// If it cannot be read.
    #[must_use]
    pub fn registry_log(&self) -> String {
        fs::read_to_string(self.log_path("registry")).expect("the registry logs")
    }

    /// Returns how often the registry was asked to send the blob with this digest.
    #[must_use]
    pub fn count_blob_downloads(&self, digest: &str) -> usize {
        let path = format!("/blobs/{digest}");
        self.registry_log().lines().filter(|line| line.contains("method=GET") && line.contains(&path)).count()
    }

    /// Returns `host:port` of the registry.
    #[must_use]
    pub fn registry_address(&self) -> String {
        format!("{}:5000", self.registry.host.address)
    }
}
