//! Replaces the programs of a running cluster, as an upgrade or a downgrade does.

use super::{Cluster, Member};
use nix::sys::signal::Signal;
use std::path::PathBuf;

impl Cluster {
    /// Takes the client, and all programs that start from now on, from this directory.
    pub fn use_programs(&mut self, directory: PathBuf) {
        self.bin = directory;
    }

    /// Stops an agent with SIGTERM, and starts it again.
    pub fn restart_agent(&mut self, index: usize) {
        stop(&mut self.agents[index]);
        self.start_agent(index);
    }

    /// Stops the registry with SIGTERM, starts it again, and waits until it responds.
    pub fn restart_registry(&mut self) {
        stop(&mut self.registry);
        self.start_registry(&self.token("registry"));
    }
}

fn stop(member: &mut Member) {
    if let Some(mut process) = member.process.take() {
        process.signal(Signal::SIGTERM);
        process.wait();
    }
}
