//! Resources of a node on its machine: processes, mounts, cgroups, links, routes, packet filter elements,
//! files and open descriptors. Tests compare them before and after an operation to find leftovers. A shim is
//! the process that starts and supervises one container.

use crate::cluster::Cluster;
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// Resources of a node at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeResources {
    /// Shims, processes that they started, and other processes with the agent's run directory in their
    /// arguments.
    pub processes: BTreeSet<String>,
    /// Mounts below the agent's directories.
    pub mounts: BTreeSet<String>,
    /// Cgroups below the agent's cgroup.
    pub cgroups: BTreeSet<PathBuf>,
    /// Network links on the agent's host.
    pub links: BTreeSet<String>,
    /// Routes, routing rules and neighbour entries, without the entries of the host's own LAN.
    pub routes: BTreeSet<String>,
    /// Elements of the packet filter's maps and sets.
    pub filter: BTreeSet<String>,
    /// Files and directories below the agent's directories. The agent keeps its database and its images, so
    /// these files are not included.
    pub files: BTreeSet<PathBuf>,
}

/// Resource usage of a process.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessUsage {
    /// Private memory in KiB.
    pub memory: u64,
    /// Open descriptors.
    pub descriptors: usize,
    /// Number of threads.
    pub threads: usize,
}

impl NodeResources {
    /// Reads the current resources of a node. `cgroup` is the path that contains the cgroups of the node's
    /// containers.
    #[must_use]
    pub fn of(cluster: &Cluster, agent: usize, cgroup: &str) -> Self {
        let (run_dir, data_dir) = cluster.agent_dirs(agent);
        let mut files = BTreeSet::new();
        for dir in [&run_dir, &data_dir] {
            collect_files(dir, dir, &mut files);
        }
        NodeResources {
            processes: processes(&run_dir, cgroup),
            mounts: mounts(&run_dir, &data_dir),
            cgroups: cgroups(cgroup),
            links: run_on_host(cluster, agent, &["ip", "-o", "link", "show"])
                .iter()
                .filter_map(|line| line.split(' ').nth(1))
                .map(str::to_owned)
                .collect(),
            routes: ["-4", "-6"]
                .into_iter()
                .flat_map(|kind| {
                    let list =
                        |object: &[&str]| run_on_host(cluster, agent, &[&["ip", kind], object].concat());
                    [&["route", "show", "table", "all"][..], &["rule"], &["neigh", "show", "nud", "all"]]
                        .map(list)
                        .concat()
                })
                // `eth0` is the host's own LAN. The kernel adds and removes the other entries by itself for
                // each link with IPv6, and for the loopback interface.
                .filter(|line| {
                    !["eth0", "fe80:", "ff00:", "ff02:", "dev lo lladdr"]
                        .iter()
                        .any(|part| line.contains(part))
                })
                .collect(),
            filter: list_filter_elements(&run_on_host(cluster, agent, &["nft", "list", "ruleset"])),
            files,
        }
    }

    /// Describes the resources that `before` does not contain.
    #[must_use]
    pub fn new_since(&self, before: &Self) -> Vec<String> {
        fn added<T: Ord + std::fmt::Debug>(
            kind: &str,
            now: &BTreeSet<T>,
            before: &BTreeSet<T>,
        ) -> Vec<String> {
            now.difference(before).map(|item| format!("{kind} {item:?}")).collect()
        }
        [
            added("process", &self.processes, &before.processes),
            added("mount", &self.mounts, &before.mounts),
            added("cgroup", &self.cgroups, &before.cgroups),
            added("link", &self.links, &before.links),
            added("route", &self.routes, &before.routes),
            added("packet filter", &self.filter, &before.filter),
            added("file", &self.files, &before.files),
        ]
        .concat()
    }
}

impl ProcessUsage {
    /// Reads the current usage of a process.
    ///
    /// # Panics
    /// If the process has ended.
    #[must_use]
    pub fn of(pid: u32) -> Self {
        let status = read(&format!("/proc/{pid}/status"));
        let field = |name: &str| {
            let value = status
                .lines()
                .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
            value.unwrap_or_else(|| panic!("process {pid} has no {name} {status}"))
        };
        ProcessUsage {
            memory: field("RssAnon:"),
            descriptors: fs::read_dir(format!("/proc/{pid}/fd")).expect("the process runs").count(),
            threads: usize::try_from(field("Threads:")).expect("the number fits"),
        }
    }
}

/// Returns the cgroup that contains the cgroups of a node's containers. `pid` is the process of one of them.
/// Returns `None` if the process has ended or is in no container.
#[must_use]
pub fn cgroup_parent(pid: u32) -> Option<String> {
    let groups = read(&format!("/proc/{pid}/cgroup"));
    let cgroup =
        groups.lines().filter_map(|line| line.splitn(3, ':').nth(2)).find(|path| path.contains("/wharf/"))?;
    Some(Path::new(cgroup).parent()?.to_str()?.to_owned())
}

/// Returns the process ids of a node's shims, which are recognized by their arguments.
#[must_use]
pub fn shims(run_dir: &Path) -> Vec<u32> {
    let run_dir_text = run_dir.to_string_lossy().into_owned();
    let is_shim = |pid: &u32| {
        let command = read(&format!("/proc/{pid}/cmdline"));
        command.contains(&run_dir_text) && command.split('\0').nth(1) == Some("run")
    };
    pids().filter(is_shim).collect()
}

/// Returns the ids of all processes of a node: its shims, the processes that they started, and others with
/// its run directory in their arguments.
#[must_use]
pub fn node_processes(run_dir: &Path) -> BTreeSet<u32> {
    let run_dir_text = run_dir.to_string_lossy().into_owned();
    let with_run_dir = pids().filter(|pid| read(&format!("/proc/{pid}/cmdline")).contains(&run_dir_text));
    with_run_dir.chain(children(&shims(run_dir))).collect()
}

/// Returns the ids of processes that `parents` started, without those in `parents`.
#[must_use]
pub fn children(parents: &[u32]) -> Vec<u32> {
    let is_child =
        |pid: &u32| parent(*pid).is_some_and(|parent| parents.contains(&parent) && !parents.contains(pid));
    pids().filter(is_child).collect()
}

fn parent(pid: u32) -> Option<u32> {
    let status = read(&format!("/proc/{pid}/status"));
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

fn pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns ids and command lines of the processes in the cgroup, and of all others with the run directory in
/// their arguments, except the agent.
fn processes(run_dir: &Path, cgroup: &str) -> BTreeSet<String> {
    let run_dir = run_dir.to_string_lossy().into_owned();
    let mut found = BTreeSet::new();
    for pid in pids() {
        let command = read(&format!("/proc/{pid}/cmdline")).replace('\0', " ");
        let has_run_dir = command.contains(&run_dir) && !command.contains("wharf-agent");
        let is_container = read(&format!("/proc/{pid}/cgroup")).lines().any(|line| {
            line.splitn(3, ':').nth(2).is_some_and(|path| path.starts_with(&format!("{cgroup}/")))
        });
        if has_run_dir || is_container {
            found.insert(format!("{pid} {command}"));
        }
    }
    found
}

/// Returns the mounts below a node's directories. A mount comes after the one that contains it.
pub(crate) fn mounts(run_dir: &Path, data_dir: &Path) -> BTreeSet<String> {
    let table = read("/proc/thread-self/mountinfo");
    let below = |line: &&str| [run_dir, data_dir].iter().any(|dir| line.contains(&*dir.to_string_lossy()));
    let mount_point = |line: &str| line.split(' ').nth(4).unwrap_or(line).to_owned();
    table.lines().filter(below).map(mount_point).collect()
}

/// Returns the cgroups in `parent`. With cgroup v1, each resource has its own hierarchy below
/// `/sys/fs/cgroup`.
fn cgroups(parent: &str) -> BTreeSet<PathBuf> {
    let hierarchies =
        fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten().map(|entry| entry.path());
    let roots = hierarchies.chain([PathBuf::from("/sys/fs/cgroup")]);
    let mut found = BTreeSet::new();
    for root in roots {
        let directory = root.join(parent.trim_start_matches('/'));
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        found.extend(
            entries
                .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
                .map(|entry| entry.path()),
        );
    }
    found
}

/// Returns the elements of all maps and sets in the output of `nft list ruleset`, each after the name of its
/// map or set.
fn list_filter_elements(ruleset: &[String]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut owner = "";
    let mut is_list = false;
    for line in ruleset.iter().map(|line| line.trim()) {
        if let Some(header) = line.strip_suffix(" {") {
            owner = header;
        }
        // A list continues on the next lines, up to the closing brace: `elements = { 10.0.0.1,`.
        let first = line.strip_prefix("elements = {");
        is_list |= first.is_some();
        if is_list {
            let elements = first.unwrap_or(line);
            is_list = !elements.ends_with('}');
            let elements = elements.trim_end_matches('}').split(',').map(str::trim);
            found.extend(
                elements.filter(|element| !element.is_empty()).map(|element| format!("{owner}: {element}")),
            );
        }
    }
    found
}

fn run_on_host(cluster: &Cluster, agent: usize, command: &[&str]) -> Vec<String> {
    cluster.agent_host(agent).read_output(command).lines().map(str::to_owned).collect()
}

/// Adds the files below `dir`, without the content of other file systems that are mounted there.
fn collect_files(root: &Path, dir: &Path, into: &mut BTreeSet<PathBuf>) {
    let device = |path: &Path| fs::symlink_metadata(path).map(|meta| meta.dev()).ok();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = path.strip_prefix(root).unwrap_or(&path);
        // The history and the logs of removed tasks stay on purpose, and have limits of their own.
        let is_kept = name.starts_with("history") || path.join("removed.1").exists();
        if is_kept || ["images/content", "agent.redb"].iter().any(|excluded| name.starts_with(excluded)) {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) && device(&path) == device(dir) {
            collect_files(root, &path, into);
        }
        into.insert(path);
    }
}

fn read(path: &str) -> String {
    fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_element_of_the_packet_filter_is_found() {
        let ruleset = "\
table inet wharf0 {
\tmap published {
\t\ttype inet_proto . inet_service : ipv4_addr . inet_service
\t\telements = { tcp . 80 : 10.0.0.1 . 80,
\t\t\t     udp . 53 : 10.0.0.2 . 53 }
\t}

\tset peers {
\t\ttype ipv4_addr
\t\telements = { 10.1.0.1, 10.1.0.2 }
\t}

\tchain output {
\t\tip daddr { 10.0.0.1, 10.0.0.2 } accept
\t}
}";
        let lines: Vec<String> = ruleset.lines().map(str::to_owned).collect();
        let expected = [
            "map published: tcp . 80 : 10.0.0.1 . 80",
            "map published: udp . 53 : 10.0.0.2 . 53",
            "set peers: 10.1.0.1",
            "set peers: 10.1.0.2",
        ];
        assert_eq!(list_filter_elements(&lines), expected.map(str::to_owned).into());
    }
}
