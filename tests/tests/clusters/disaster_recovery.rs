//! Restores a cluster after controllers and their disks are lost, from a backup or from a remaining
//! controller. No container is affected.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt, path::Path, process::Command};
use wharf_tests::{Cluster, Options, TaskView, import_busybox, is_running, stack, wait_for, wait_until};

fn pids(tasks: &[TaskView]) -> BTreeMap<String, Option<u32>> {
    tasks.iter().map(|task| (task.id.clone(), task.pid)).collect()
}

fn wait_until_ready(cluster: &Cluster) {
    wait_until(
        "every node is ready",
        90,
        || cluster.run(&["get", "nodes", "-o", "json"]),
        |output| {
            let nodes: Vec<wharf_tests::NodeView> =
                serde_json::from_slice(&output.stdout).unwrap_or_default();
            nodes.len() == 2 && nodes.iter().all(|node| node.state == "ready")
        },
    );
}

/// Starts a cluster with four tasks. Returns their ids and processes.
fn start_cluster() -> (Cluster, BTreeMap<String, Option<u32>>) {
    let cluster = Cluster::start_with(Options { agents: 2, ..Options::with_real_timeouts() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 4));
    let before = pids(&cluster.wait_for_running("idle/sleeper", 4, 60));
    (cluster, before)
}

/// Returns the key for secrets that a controller has stored.
fn vault_key(cluster: &Cluster, controller: &str) -> Option<String> {
    let path = Path::new(&cluster.path(controller)).join("identity/vault.key");
    let mode = fs::metadata(&path).ok()?.permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "other users can read {}", path.display());
    fs::read_to_string(path).ok()
}

fn delete_all_controllers(cluster: &mut Cluster) {
    for index in 0..3 {
        cluster.kill_controller(index);
        cluster.delete_controller_data(index);
    }
}

#[test]
fn a_backup_restores_the_cluster_after_all_controllers_are_lost() {
    let (mut cluster, before) = start_cluster();
    let file = cluster.path("wharf.bak");
    let key = vault_key(&cluster, "c1").expect("the first controller has created the key");
    for other in ["c2", "c3"] {
        wait_for("every controller has the key", 60, || {
            vault_key(&cluster, other).filter(|stored| *stored == key)
        });
    }
    let user = cluster.path("ann.json");
    cluster.run_ok(&["user", "add", "ann", "--role", "view:idle", "--context-file", &user]);
    cluster.run_ok(&["context", "add", &user, "--name", "ann"]);
    let output = cluster.run_ok(&["backup", &file]);
    assert!(output.contains("authority"), "the warning about the private key is missing: {output}");
    let mode = fs::metadata(&file).expect("read the metadata").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(cluster.run_ok(&["backup", "--inspect", &file]).contains("tasks        4"));

    // Changes after the backup are lost.
    cluster.run_ok(&["scale", "idle/sleeper=5"]);
    let late_tasks = pids(&cluster.wait_for_running("idle/sleeper", 5, 60));
    let late_pids: Vec<u32> =
        late_tasks.iter().filter(|(id, _)| !before.contains_key(*id)).filter_map(|(_, pid)| *pid).collect();
    delete_all_controllers(&mut cluster);
    assert!(
        before.values().flatten().all(|pid| is_running(*pid)),
        "a container has ended without controllers"
    );

    // The restored controller has an address that agents and the client know.
    cluster.start_controller_with_args(1, &["--restore", &file]);
    wait_until_ready(&cluster);
    assert_eq!(pids(&cluster.wait_for_running("idle/sleeper", 4, 60)), before, "a container was replaced");
    assert!(cluster.run_ok(&["--context", "ann", "get", "services"]).contains("idle/sleeper"));
    cluster.wait_for_output("audit", &["account.store"]);
    wait_for("the task that is missing in the backup is stopped", 60, || {
        late_pids.iter().all(|pid| !is_running(*pid)).then_some(())
    });
    cluster.run_ok(&["scale", "idle/sleeper=6"]);
    let after = pids(&cluster.wait_for_running("idle/sleeper", 6, 60));
    assert!(before.iter().all(|(id, pid)| after.get(id) == Some(pid)), "{after:?} lacks tasks of {before:?}");
    // A new controller 0 joins through the restored controller 1.
    cluster.join_controller(0, 1);
    wait_until(
        "another controller votes",
        60,
        || cluster.controllers(),
        |all| all.iter().filter(|controller| controller.role != "learner").count() == 2,
    );
    assert_eq!(vault_key(&cluster, "c1"), Some(key.clone()), "a controller votes without the key");
    assert_eq!(vault_key(&cluster, "c2"), Some(key), "the restored controller has another key");
}

#[test]
fn a_backup_can_be_restored_into_a_new_cluster() {
    let (mut cluster, before) = start_cluster();
    let key = vault_key(&cluster, "c1");
    let file = cluster.path("wharf.bak");
    cluster.run_ok(&["backup", &file]);
    let (code, output) = cluster.run_err(&["restore", &file, "--yes"]);
    assert_eq!(code, 1, "a cluster that is in use was replaced: {output}");
    assert!(output.contains("not empty") && output.contains("--bootstrap"), "{output}");
    delete_all_controllers(&mut cluster);

    let admin = cluster.path("admin.json");
    fs::remove_file(&admin).expect("delete the previous context");
    cluster.start_controller_with_args(0, &["--bootstrap"]);
    wait_for("the context of the new cluster", 30, || Path::new(&admin).exists().then_some(()));
    cluster.run_ok(&["context", "add", &admin, "--name", "new", "--use"]);
    cluster.run_ok(&["restore", &file, "--yes"]);
    // The client's context works for the restored cluster.
    cluster.run_ok(&["get", "nodes"]);
    let read_status = |cluster: &Cluster| serde_json::Value::from(cluster.list_problems()).to_string();
    let is_silent =
        |status: &String| status.contains("cluster-silent") && status.contains("--original-is-gone");
    wait_until("the silence is a problem", 60, || read_status(&cluster), is_silent);
    wait_until_ready(&cluster);
    assert_eq!(pids(&cluster.wait_for_running("idle/sleeper", 4, 60)), before, "a container was replaced");
    assert_eq!(vault_key(&cluster, "c1"), key, "the key of the restored cluster is missing");
    // The restored cluster also works after a restart of its controller.
    cluster.kill_controller(0);
    cluster.start_controller(0);
    cluster.run_ok(&["scale", "idle/sleeper=5"]);
    cluster.wait_for_running("idle/sleeper", 5, 60);
    wait_until("the cluster is still silent", 60, || read_status(&cluster), is_silent);
    cluster.run_ok(&["restore", "--original-is-gone", "--yes"]);
    let has_ended = |status: &String| !status.contains("cluster-silent");
    wait_until("the silence ends", 60, || read_status(&cluster), has_ended);
}

#[test]
fn a_remaining_controller_can_be_recovered() {
    let (mut cluster, before) = start_cluster();
    cluster.allow_error("this controller was removed from the cluster");
    let leader = cluster.leader();
    let survivor = (leader + 1) % 3;
    let lost: Vec<usize> = (0..3).filter(|index| *index != survivor).collect();
    let format_output = |output: &std::process::Output| {
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
    };
    // The controller still runs and uses its data.
    let rejected = cluster.recover_controller(survivor, &["--yes"]);
    assert!(
        !rejected.status.success() && format_output(&rejected).contains("in use"),
        "{}",
        format_output(&rejected)
    );
    lost.iter().for_each(|index| cluster.kill_controller(*index));
    let advises_recovery = |status: &String| status.contains("no-leader") && status.contains("--recover");
    wait_until("the problem names the recovery", 90, || cluster.read_status(""), advises_recovery);
    cluster.kill_controller(survivor);
    let unconfirmed = cluster.recover_controller(survivor, &[]);
    let output = format_output(&unconfirmed);
    assert!(!unconfirmed.status.success() && output.contains("nothing was changed"), "{output}");
    for index in &lost {
        let address = &cluster.controller_host(*index).address;
        assert!(output.contains(address.as_str()), "a lost controller is missing in the list: {output}");
    }
    let recovered = cluster.recover_controller(survivor, &["--yes"]);
    assert!(recovered.status.success(), "{}", format_output(&recovered));
    cluster.start_controller(survivor);
    wait_until(
        "there is a leader again",
        90,
        || cluster.read_status(""),
        |status| !status.contains("no-leader"),
    );
    wait_until_ready(&cluster);
    assert_eq!(pids(&cluster.wait_for_running("idle/sleeper", 4, 60)), before, "a container was replaced");
    cluster.run_ok(&["scale", "idle/sleeper=5"]);
    cluster.wait_for_running("idle/sleeper", 5, 60);

    // A lost controller that starts again is rejected and exits.
    cluster.start_controller(lost[0]);
    wait_for("the lost controller exits", 60, || cluster.has_controller_exited(lost[0]).then_some(()));
    let name = format!("c{}", lost[0] + 1);
    assert!(cluster.read_log(&name).contains("was removed from the cluster"), "{}", cluster.read_log(&name));
    for index in &lost {
        cluster.delete_controller_data(*index);
        cluster.join_controller(*index, survivor);
    }
    wait_until(
        "three controllers vote",
        60,
        || cluster.controllers(),
        |all| {
            all.iter().filter(|controller| controller.role != "learner" && controller.reachable).count() == 3
        },
    );
    let after = pids(&cluster.wait_for_running("idle/sleeper", 5, 60));
    assert!(before.iter().all(|(id, pid)| after.get(id) == Some(pid)), "{after:?} lacks tasks of {before:?}");
}

fn copy(from: &str, to: &str) {
    if Path::new(to).exists() {
        fs::remove_dir_all(to).expect("delete a directory");
    }
    let copied = Command::new("cp").args(["-a", from, to]).status().expect("run cp");
    assert!(copied.success(), "cannot copy {from} to {to}");
}

/// Kills the recovery at each sync. The next recovery must succeed.
#[test]
fn an_interrupted_recovery_can_be_repeated() {
    let (mut cluster, before) = start_cluster();
    let survivor = (cluster.leader() + 1) % 3;
    for index in 0..3 {
        cluster.kill_controller(index);
    }
    let data = cluster.path(&format!("c{}", survivor + 1));
    let saved = cluster.path("saved");
    copy(&data, &saved);
    let mut last_kill = None;
    for syscall in ["fsync", "fdatasync"] {
        for nth in 1.. {
            copy(&saved, &data);
            // The recovery is only successful if it ends before its `nth` call.
            if cluster.recover_controller_killed(survivor, &["--yes"], syscall, nth).status.success() {
                println!("recovered with {} calls of {syscall}", nth - 1);
                break;
            }
            let repeated = cluster.recover_controller(survivor, &["--yes"]);
            let output = String::from_utf8_lossy(&repeated.stderr);
            assert!(repeated.status.success(), "after a kill at {syscall} {nth}: {output}");
            last_kill = Some((syscall, nth));
            assert!(nth < 100, "the recovery has too many calls of {syscall}");
        }
    }
    // After one more interrupted recovery, the controller starts and the cluster works.
    let (syscall, nth) = last_kill.expect("a recovery syncs its changes");
    copy(&saved, &data);
    cluster.recover_controller_killed(survivor, &["--yes"], syscall, nth);
    assert!(cluster.recover_controller(survivor, &["--yes"]).status.success());
    cluster.start_controller(survivor);
    wait_until_ready(&cluster);
    assert_eq!(pids(&cluster.wait_for_running("idle/sleeper", 4, 60)), before, "a container was replaced");
    cluster.run_ok(&["scale", "idle/sleeper=5"]);
    cluster.wait_for_running("idle/sleeper", 5, 60);
}

/// Deletes all controllers that an agent knows while the agent is stopped, and starts it with the address of
/// a new controller.
#[test]
fn an_existing_agent_accepts_the_address_of_a_new_controller() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    cluster.allow_error("this controller was removed from the cluster");
    let image = import_busybox(&cluster, "1");
    cluster.apply(&stack::sleeper(&image, 2));
    let before = pids(&cluster.wait_for_running("idle/sleeper", 2, 60));
    cluster.kill_agent(0);

    let new_index = cluster.add_controller(0);
    wait_until(
        "the new controller votes",
        90,
        || cluster.controllers(),
        |all| {
            all.iter().filter(|controller| controller.role != "learner" && controller.reachable).count() == 2
        },
    );
    let old_address = cluster.controller_addresses()[0].clone();
    let new_address = cluster.controller_addresses()[new_index].clone();
    cluster.run_ok(&["context", "set", "test", "--addresses", &new_address]);
    cluster.run_ok(&["controller", "rm", "c1", "--yes"]);
    cluster.wait_for_controller_exit(0, 60);
    cluster.delete_controller_data(0);

    cluster.run_ok(&["scale", "--detach", "idle/sleeper=3"]);
    cluster.start_agent_with_controllers(0, std::slice::from_ref(&old_address));
    wait_for("the agent tries the deleted controller", 60, || {
        cluster.read_log("a1").contains(&old_address).then_some(())
    });
    assert_eq!(
        cluster.running_tasks("idle/sleeper").len(),
        2,
        "the agent has new tasks without a controller"
    );
    cluster.kill_agent(0);
    cluster.start_agent_with_controllers(0, std::slice::from_ref(&new_address));
    let after = pids(&cluster.wait_for_running("idle/sleeper", 3, 60));
    assert!(before.iter().all(|(id, pid)| after.get(id) == Some(pid)), "{after:?} lacks tasks of {before:?}");

    // The agent has stored the new address.
    cluster.kill_agent(0);
    cluster.run_ok(&["scale", "--detach", "idle/sleeper=4"]);
    cluster.start_agent_with_controllers(0, &[old_address]);
    let last = pids(&cluster.wait_for_running("idle/sleeper", 4, 60));
    assert!(after.iter().all(|(id, pid)| last.get(id) == Some(pid)), "{last:?} lacks tasks of {after:?}");
}
