//! Containers on machines that lack something: Raspberry Pi OS, and containers of LXC.

use std::fs;
use std::os::fd::AsRawFd;

use nix::sched::{CloneFlags, unshare};
use wharf_runtime::api::ContainerRuntime;
use wharf_runtime::host::{HostFacts, UserNamespace};
use wharf_runtime::namespace_thread::run_on_new_thread;
use wharf_runtime::spec::{ContainerSpec, Network, Resources, build_oci_spec};

use crate::common::{Node, RUNTIMES};

const FIRST_PORT: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

fn remove_controllers(host: &mut HostFacts, names: &[&str]) {
    for mount in &mut host.cgroup_mounts {
        mount.controllers.retain(|controller| !names.contains(&controller.as_str()));
    }
}

#[tokio::test]
async fn containers_with_memory_settings_run_without_the_controller() {
    for runtime in RUNTIMES {
        let mut node = Node::new(runtime);
        remove_controllers(&mut node.host, &["memory"]);
        node.restart_agent();
        let mut spec = node.command("unlimited", &["sleep", "1000"]);
        spec.resources =
            Resources { memory: Some(32 << 20), memory_reservation: Some(16 << 20), ..Resources::default() };
        node.start(&spec).await.unwrap();
        node.shims.stats("unlimited").await.unwrap();
        node.shims.delete("unlimited").await.unwrap();
        node.host = HostFacts::detect().unwrap();
        node.assert_clean().await;
    }
}

#[test]
fn only_a_rootless_agent_rejects_memory_limits_and_none_rejects_reservations() {
    let convert = |is_rootless, resources| {
        let mut host = HostFacts::detect().unwrap();
        remove_controllers(&mut host, &["memory", "cpu"]);
        host.user_namespace = Some(UserNamespace { owns_network: true, is_rootless });
        let spec = ContainerSpec { resources, ..ContainerSpec::new("c", "/r", vec!["true".to_owned()]) };
        build_oci_spec(&spec, &host, None).map(drop).map_err(|error| error.to_string())
    };
    let memory = || Resources { memory: Some(1 << 30), ..Resources::default() };
    assert_eq!(convert(false, memory()), Ok(()));
    assert!(convert(true, memory()).unwrap_err().contains("runs without root"));
    let cpus = Resources { nano_cpus: Some(1_000_000_000), ..Resources::default() };
    assert!(!convert(false, cpus).unwrap_err().contains("without root"));
    let reserved =
        Resources { memory_reservation: Some(1 << 30), cpu_shares: Some(2048), ..Resources::default() };
    assert_eq!((convert(false, reserved.clone()), convert(true, reserved)), (Ok(()), Ok(())));
}

/// LXC's AppArmor profile denies the way in which OCI runtimes set kernel parameters.
#[tokio::test]
async fn the_oci_runtime_sets_no_parameters_of_networks() {
    let node = Node::new("wharf");
    let existing = run_on_new_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        fs::write(FIRST_PORT, "80")?;
        fs::File::open("/proc/thread-self/ns/net")
    })
    .unwrap();
    let path = format!("/proc/{}/fd/{}", std::process::id(), existing.as_raw_fd());
    for (network, expected) in [(Network::Isolated, "0\n77\n"), (Network::Path(path.into()), "80\n77\n")] {
        let mut spec = node.script("lxc", &format!("cat {FIRST_PORT} /proc/sys/net/core/somaxconn"));
        spec.network = network;
        spec.sysctls.insert("net.core.somaxconn".to_owned(), "77".to_owned());
        node.start(&spec).await.unwrap();
        node.shims.wait("lxc").await.unwrap();
        assert_eq!(node.logged("lxc", "stdout"), expected);
        let config = fs::read_to_string(node.shims.run_dir().join("lxc/config.json")).unwrap();
        assert!(!config.contains("\"sysctl\""), "{config}");
        node.shims.delete("lxc").await.unwrap();
        node.shims.remove_logs("lxc").await.unwrap();
    }
    let mut spec = node.script("unknown", "true");
    spec.sysctls.insert("net.core.no_such".to_owned(), "1".to_owned());
    let error = node.start(&spec).await.unwrap_err().to_string();
    assert!(error.contains("net.core.no_such=1"), "{error}");
    node.assert_clean().await;
}
