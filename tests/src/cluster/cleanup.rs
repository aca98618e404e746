//! End of a test cluster: checks the logs, stops the programs and deletes everything that they have created.
//! If the test has failed, the end of each log is printed first.

use super::{Cluster, Member};
use nix::mount::{MntFlags, umount2};
use std::{
    path::Path,
    process::{Child, Stdio},
};

impl Drop for Cluster {
    fn drop(&mut self) {
        // The logs are read first, because the end of one program may be an error to another.
        let faults = self.find_logged_faults();
        let has_failed = std::thread::panicking() || !faults.is_empty();
        if has_failed {
            self.print_logs();
        }
        for member in self.agents.iter_mut().chain([&mut self.registry]).chain(&mut self.controllers) {
            if let Some(process) = &mut member.process {
                process.kill();
            }
        }
        self.reset_agents();
        self.unmount_disks();
        self.volatile_disks.clear();
        if has_failed && std::env::var_os("WHARF_KEEP").is_some() {
            self.directory.disable_cleanup(true);
            eprintln!("kept the cluster's directory: {}", self.directory.path().display());
        } else if !self.options.has_real_disk {
            unmount(self.directory.path());
        }
        if faults.is_empty() {
            return;
        }
        let report = format!(
            "the programs have logged faults; declare an intended error with `allow_error`:\n{}",
            faults.join("\n")
        );
        // A second panic would abort the test.
        assert!(std::thread::panicking(), "{report}");
        eprintln!("{report}");
    }
}

impl Cluster {
    /// Removes the containers, mounts and cgroups of the agents, which outlive them.
    fn reset_agents(&self) {
        // The kernel takes seconds to remove the rules for a hundred peers, and mostly waits meanwhile.
        let start_reset = |member: &Member| {
            let program = self.bin.join("wharf-agent");
            let mut command = member.host.command(program.to_str().unwrap_or_default());
            command.args(["reset", "--yes", "--delete-volumes", "--data-dir", &self.path(&member.name)]);
            command.args(["--run-dir", &self.run_dir(&member.name)]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
        };
        let resets: Vec<_> = self.agents.iter().map(start_reset).collect();
        for (member, reset) in self.agents.iter().zip(resets) {
            match reset.and_then(Child::wait_with_output) {
                Ok(output) if !output.status.success() => {
                    eprintln!("reset of {}: {}", member.name, String::from_utf8_lossy(&output.stderr));
                }
                Err(error) => eprintln!("reset of {}: {error}", member.name),
                Ok(_) => {}
            }
        }
    }

    /// Unmounts the separate disks of the members.
    fn unmount_disks(&self) {
        let controllers = self.options.controller_disk_size;
        let agents = self.options.agent_disk_size;
        let disks = [(&self.controllers, controllers), (&self.agents, agents)];
        for (members, _) in disks.iter().filter(|(_, size)| size.is_some()) {
            for member in *members {
                unmount(Path::new(&self.path(&member.name)));
            }
        }
    }
}

fn unmount(directory: &Path) {
    if let Err(error) = umount2(directory, MntFlags::MNT_DETACH) {
        eprintln!("unmount {}: {error}", directory.display());
    }
}
