//! Writes the files that are mounted into a container's `/etc`: `hosts`, `hostname` and `resolv.conf`.

use std::net::Ipv4Addr;
use std::path::Path;

use wharf_image::filesystem::fs_error::FsError;
use wharf_model::{ContainerSpec, NetworkMode};

use super::Worker;
use crate::network::Attachment;
use crate::spec;
use crate::tasks::task::TaskAssignment;

impl Worker {
    /// Writes the three files to `directory`. `extra_hosts` are further names for the hosts file, each with
    /// its address. `attached` has the container's addresses, if it is attached to networks.
    pub(super) fn write_etc_files(
        &self,
        directory: &Path,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        extra_hosts: &[(String, String)],
        attached: Option<&Attachment>,
    ) -> Result<(), FsError> {
        let node_config = &self.components.node_config;
        let hostname = choose_hostname(task, spec);
        // A file that the node lacks counts as empty.
        let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
        let has_own_network_namespace = spec.network_mode != NetworkMode::Host;
        let gateway: Option<Ipv4Addr> = has_own_network_namespace.then(|| self.components.network.gateway());
        let hosts = if has_own_network_namespace {
            let address = attached.map(|attached| attached.address);
            spec::create_hosts_file(address, gateway, &hostname, spec.domainname.as_deref(), extra_hosts)
        } else {
            format!(
                "{}\n{}",
                read(&node_config.hosts_file),
                spec::format_extra_hosts(/* gateway */ None, extra_hosts)
            )
        };
        let node_resolv_conf = read(&node_config.resolv_conf);
        // Containers in networks use the agent's DNS server, and all others the name servers of the node.
        let resolv_conf = match node_config.dns_server {
            Some(server) if attached.is_some() => {
                spec::create_network_resolv_conf(&node_resolv_conf, server, &spec.dns)
            }
            _ => spec::adapt_resolv_conf(&node_resolv_conf, has_own_network_namespace, &spec.dns),
        };
        std::fs::create_dir_all(directory).map_err(|error| FsError::new("create", directory, error))?;
        for (name, text) in [
            (spec::HOSTS, hosts),
            (spec::RESOLV_CONF, resolv_conf),
            (spec::HOSTNAME, format!("{hostname}\n")),
        ] {
            let path = directory.join(name);
            std::fs::write(&path, text).map_err(|error| FsError::new("write", &path, error))?;
        }
        Ok(())
    }
}

/// Returns the host name of a task's container.
pub(super) fn choose_hostname(task: &TaskAssignment, spec: &ContainerSpec) -> String {
    let own_name = spec::choose_hostname(spec.hostname.as_deref(), &task.name);
    // A container in the node's UTS namespace (`uts: host`) has the node's host name.
    if spec.isolation.host_uts { read_node_hostname().unwrap_or(own_name) } else { own_name }
}

/// Sets `HOSTNAME` for a container that has the node's host name. The runtime sets it for the others.
pub(super) fn add_hostname_variable(container: &mut wharf_runtime::spec::ContainerSpec) {
    let is_set = container.env.iter().any(|variable| variable.starts_with("HOSTNAME="));
    if container.hostname.is_none() && !is_set {
        container.env.extend(read_node_hostname().map(|name| format!("HOSTNAME={name}")));
    }
}

fn read_node_hostname() -> Option<String> {
    nix::unistd::gethostname().ok()?.into_string().ok()
}
