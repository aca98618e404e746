//! Reports the limitations of this node: features that do not work, although the node runs tasks. The
//! controllers list each limitation as a problem.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use wharf_model::REBOOT_TOPIC;
use wharf_proto::v1::NodeDescription;
use wharf_runtime::host::HostFacts;

use crate::adoption::Adoptions;
use crate::host::pending_reboot::needs_reboot;
use crate::network::floating::{FloatingAddress, describe_cloud_limitation};
use crate::network::machine_routes::{RouteTable, RouteWatcher};
use crate::worker::Worker;

/// Interval at which a node without the memory controller looks for tasks with limits.
const MEMORY_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the records of adoptions are examined.
const ADOPTION_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the machine is examined for updates that need a reboot.
const REBOOT_INTERVAL: Duration = Duration::from_secs(5);
const MEMORY_UNLIMITED: &str = "tasks run without their memory limits, because its kernel has no memory cgroup controller: \
    add cgroup_enable=memory to the kernel's command line (on Raspberry Pi OS in /boot/firmware/cmdline.txt), and restart \
    the machine";

/// Starts background updates of the description's limitations and routes, which run until the process ends.
pub(crate) fn spawn_updates(
    host: &HostFacts,
    worker: &Arc<Worker>,
    routes: Option<RouteWatcher>,
    floating_address: &FloatingAddress,
    description: &watch::Sender<NodeDescription>,
) {
    tokio::spawn(super::programs::update_programs(host.user_namespace.is_none(), description.clone()));
    tokio::spawn(update_points(worker.clone(), description.clone()));
    tokio::spawn(update_reboot(description.clone()));
    if host.ignores_memory_limits() {
        tokio::spawn(update_memory(worker.clone(), description.clone()));
    }
    if let Some(text) = describe_cloud_limitation() {
        tokio::spawn(update_floating_address(text, floating_address.watch(), description.clone()));
    }
    if let Some(routes) = routes {
        let description = description.clone();
        tokio::spawn(routes.run(move |table| report_routes(table, &description)));
    }
}

/// Reports the problems of the projects that this node takes over from Docker. Never returns.
pub(crate) async fn update_adoptions(adoptions: Arc<Adoptions>, description: watch::Sender<NodeDescription>) {
    loop {
        for (topic, text) in adoptions.describe_problems().await {
            set_limitation(&description, topic, text.as_deref());
        }
        sleep(ADOPTION_INTERVAL).await;
    }
}

/// Reports the restore points that a full disk has taken.
async fn update_points(worker: Arc<Worker>, description: watch::Sender<NodeDescription>) {
    loop {
        set_limitation(&description, "restore-points", worker.describe_given_up_points().as_deref());
        sleep(MEMORY_INTERVAL).await;
    }
}

/// Reports that the machine needs a reboot.
async fn update_reboot(description: watch::Sender<NodeDescription>) {
    loop {
        let text = needs_reboot().then_some("its machine has updates that need a reboot");
        set_limitation(&description, REBOOT_TOPIC, text);
        sleep(REBOOT_INTERVAL).await;
    }
}

/// Reports a limitation while a task has a memory limit, which this node's kernel cannot enforce.
async fn update_memory(worker: Arc<Worker>, description: watch::Sender<NodeDescription>) {
    loop {
        set_limitation(&description, "memory", worker.has_memory_limits().then_some(MEMORY_UNLIMITED));
        sleep(MEMORY_INTERVAL).await;
    }
}

/// Reports `text` as a limitation while this node holds the floating address, an IP address that fails over
/// between nodes. Only used in clouds that ignore ARP, where no packets arrive for that address.
async fn update_floating_address(
    text: String,
    mut is_held: watch::Receiver<bool>,
    description: watch::Sender<NodeDescription>,
) {
    loop {
        let limitation = is_held.borrow_and_update().then_some(text.as_str());
        set_limitation(&description, "floating-address", limitation);
        if is_held.changed().await.is_err() {
            return;
        }
    }
}

/// Reports the subnets that the machine routes elsewhere than to containers, so that new networks avoid them.
/// If such a subnet already overlaps the addresses of containers, also reports that as a limitation.
fn report_routes(table: &RouteTable, description: &watch::Sender<NodeDescription>) {
    let subnets = table.list_foreign_subnets().iter().map(ToString::to_string).collect();
    super::description::set_field(description, |description| &mut description.routed_subnets, subnets);
    set_limitation(description, "routes", table.describe_conflict().as_deref());
}

/// Sets the limitation with the key `topic`, or removes it if `text` is `None`.
pub(super) fn set_limitation(description: &watch::Sender<NodeDescription>, topic: &str, text: Option<&str>) {
    description.send_if_modified(|description| {
        if description.limitations.get(topic).map(String::as_str) == text {
            return false;
        }
        if let Some(text) = text {
            tracing::warn!("this node has a limitation: {text}");
            description.limitations.insert(topic.to_owned(), text.to_owned());
        } else {
            description.limitations.remove(topic);
        }
        true
    });
}
