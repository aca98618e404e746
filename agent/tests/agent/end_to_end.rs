//! Tests of the worker with the real runtime, images and networks.

use crate::support::real_node::{Agent, Node, script_task, with_desired_state};
use crate::support::{in_own_network, wait_until};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use wharf_agent::host::users::allow_traversal;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_model::{PublishedPort, TaskState};
use wharf_proto::v1::interaction::What;
use wharf_proto::v1::{Isolation, Kill, Mount, Port, StopContainer, TmpfsMount, VolumeMount, mount};

fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // A process in state Z (zombie) or X (dead) has ended.
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

#[test]
fn a_published_port_works_and_nothing_is_left_afterwards() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let serve = "echo hello >/tmp/index.html; exec httpd -f -p 80 -h /tmp";
        let mut web = script_task(1, serve);
        let container = web.container.as_mut().unwrap();
        container.ports = vec![Port { target: 80, ..Port::default() }];
        agent.assign(vec![web.clone()]).await;
        let status = agent.wait_for_state(1, TaskState::Running).await;
        let PublishedPort { published, target, .. } = status.ports[0];
        assert_eq!(target, 80);
        assert!(is_alive(status.pid.unwrap()));
        let url = format!("http://127.0.0.1:{published}/");
        let fetch =
            || std::process::Command::new("/bin/busybox").args(["wget", "-qO-", &url]).output().unwrap();
        wait_until("an answer at the published port", || fetch().stdout == b"hello\n").await;

        agent.assign(vec![with_desired_state(&web, "shutdown")]).await;
        agent.wait_for_state(1, TaskState::Shutdown).await;
        wait_until("the process to end", || !is_alive(status.pid.unwrap())).await;
        agent.remove_all(&node).await;
    });
}

#[test]
fn a_restarted_agent_takes_over_its_containers_and_reports_their_exit_codes() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let stays = script_task(1, "sleep 1000");
        let ends = script_task(2, "while [ ! -e /tmp/end ]; do sleep 0.05; done; exit 3");
        let orphan = script_task(3, "sleep 1000");
        agent.assign(vec![stays.clone(), ends.clone(), orphan.clone()]).await;
        let mut pids = Vec::new();
        for id in 1..=3 {
            pids.push(agent.wait_for_state(id, TaskState::Running).await.pid.unwrap());
        }
        agent.kill().await;
        std::fs::write(format!("/proc/{}/root/tmp/end", pids[1]), "").unwrap();
        wait_until("the second container to end", || !is_alive(pids[1])).await;
        assert!(is_alive(pids[0]));

        let mut agent = node.start_agent().await;
        let ended = agent.wait_for_state(2, TaskState::Failed).await;
        assert_eq!(ended.exit.unwrap().code, 3);
        assert_eq!(ended.message, "exit code 3");
        let status = agent.wait_for_state(1, TaskState::Running).await;
        assert_eq!(status.pid, Some(pids[0]));
        assert!(is_alive(pids[0]));
        // The controller no longer assigns task 3.
        agent.assign(vec![stays.clone(), ends.clone()]).await;
        wait_until("the orphaned container to end", || !is_alive(pids[2])).await;
        assert!(is_alive(pids[0]));
        agent.remove_all(&node).await;
    });
}

#[test]
fn a_task_that_stops_gets_one_signal_even_if_the_agent_restarts_and_a_user_stops_it_too() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let script = "trap 'echo TERM' TERM; echo ready; while [ ! -e /tmp/end ]; do sleep 0.05; done";
        // The first task stops by itself in the end, and the second one has to be killed.
        let mut tasks = [script_task(1, script), script_task(2, script)];
        tasks[0].container.as_mut().unwrap().stop_grace_period = 60_000;
        tasks[1].container.as_mut().unwrap().stop_grace_period = 3_000;
        agent.assign(tasks.to_vec()).await;
        let has_output =
            |agent: &Agent, line: &str| (1..=2).all(|task| agent.output(task).contains(&line.into()));
        wait_until("both tasks to be ready", || has_output(&agent, "ready")).await;
        let pid = agent.wait_for_state(1, TaskState::Running).await.pid.unwrap();
        // `docker stop` of a service's task.
        let stop = || What::Kill(Kill { signal: 15, stop: Some(StopContainer::default()) });
        let client = agent.interact(None, 1, stop());
        let requested_at = std::time::Instant::now();
        agent.assign(tasks.iter().map(|task| with_desired_state(task, "shutdown")).collect()).await;
        wait_until("the signal to arrive", || has_output(&agent, "TERM")).await;
        // The agent records a signal after it has sent it. If it dies in between, a second signal is better
        // than none.
        let containers = node.dir.path().join("run/containers");
        let is_recorded = || ["1", "2"].iter().all(|id| containers.join(id).join("stop.json").exists());
        wait_until("the signals to be recorded", is_recorded).await;
        drop(client);
        agent.kill().await;

        let agent = node.start_agent().await;
        // On a slow disk, the agent's restart can outlast the grace period.
        let due_seconds = requested_at.elapsed().as_secs_f64().max(3.0);
        let _client = agent.interact(None, 1, stop());
        let killed = agent.wait_for_state(2, TaskState::Shutdown).await;
        // A busy machine may kill it a moment later.
        let message = &killed.message;
        let seconds =
            message.strip_prefix("killed after ").and_then(|rest| rest.strip_suffix(" s: it did not stop"));
        let seconds: f64 = seconds.expect(message).parse().unwrap();
        assert!((3.0..due_seconds + 1.0).contains(&seconds), "{message}");
        std::fs::write(format!("/proc/{pid}/root/tmp/end"), "").unwrap();
        let ended = agent.wait_for_state(1, TaskState::Shutdown).await;
        assert_eq!(ended.message, "ended with code 0 after SIGTERM");
        for task in 1..=2 {
            assert_eq!(agent.output(task), ["ready", "TERM"]);
        }
        agent.remove_all(&node).await;
    });
}

#[test]
fn a_container_has_its_names_environment_and_mounts() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let script_text = "hostname; echo $WHARF_TASK_NAME $COLOUR; cat /data/greeting; grep -c web-1 /etc/hosts; \
                    echo kept >/data/new; mount | grep -c ' /cache '; cat /etc/hostname";
        let mut web = script_task(1, script_text);
        let container = web.container.as_mut().unwrap();
        container.environment = [("COLOUR".to_owned(), "green".to_owned())].into();
        let volume = VolumeMount { name: Some("shop_data".into()), nocopy: false, ..VolumeMount::default() };
        container.mounts = vec![
            Mount { target: "/data".into(), kind: Some(mount::Kind::Volume(volume)), ..Mount::default() },
            Mount {
                target: "/cache".into(),
                kind: Some(mount::Kind::Tmpfs(TmpfsMount::default())),
                ..Mount::default()
            },
        ];
        agent.assign(vec![web.clone()]).await;
        agent.wait_for_state(1, TaskState::Complete).await;
        let lines = agent.output(1);
        // The new volume contains a copy of the image's `/data`. The numbers are the counts of the lines with
        // the host name in `/etc/hosts`, and of the mounts at `/cache`.
        assert_eq!(lines, ["web-1", "shop/web.1 green", "from the image", "1", "1", "web-1"]);
        let created_file = node.path("data/volumes/shop_data/_data/new");
        assert_eq!(std::fs::read_to_string(&created_file).unwrap(), "kept\n");
        agent.assign(Vec::new()).await;
        agent.wait_until_no_tasks().await;
        assert!(created_file.exists(), "named volumes outlive their tasks");
        agent.bridge.remove().await.unwrap();
        agent.kill().await;
        node.assert_clean();
    });
}

#[test]
fn containers_with_and_without_user_namespace_share_volumes() {
    in_own_network(|| async {
        let mut node = Node::new().await;
        let user_namespace = UserNamespace::new(700_000, 65_536).unwrap();
        let directories = [node.path("run"), node.path("run/containers")];
        for directory in &directories {
            std::fs::create_dir_all(directory).unwrap();
        }
        // `allow_traversal` fails if other users cannot pass through a parent directory. By default, they
        // cannot pass through the test's temporary directory.
        std::fs::set_permissions(node.dir.path(), std::fs::Permissions::from_mode(0o711)).unwrap();
        allow_traversal(&user_namespace, &[&node.path("data"), &directories[0], &directories[1]]).unwrap();
        node.user_namespace = Some(user_namespace);
        let mut agent = node.start_agent().await;
        let mount = || Mount {
            target: "/data".into(),
            kind: Some(mount::Kind::Volume(VolumeMount {
                name: Some("shared".into()),
                ..VolumeMount::default()
            })),
            ..Mount::default()
        };
        let script_text = "id -u; cat /proc/self/uid_map | tr -s ' '; stat -c %u:%g /bin/busybox /data/greeting; \
                    echo new > /data/new; stat -c %u /data/new; mkdir /own && stat -c %u /own; \
                    ls /sys/class/net | grep -c eth0; cat /proc/sys/net/ipv4/ip_unprivileged_port_start; sleep 1000";
        let mut web = script_task(1, script_text);
        web.container.as_mut().unwrap().mounts = vec![mount()];
        // The init program must also work in a user namespace, although `/run` is mounted with `noexec`.
        web.container.as_mut().unwrap().init = true;
        agent.assign(vec![web.clone()]).await;
        let status = agent.wait_for_state(1, TaskState::Running).await;
        // Inside the container, all files belong to root.
        let lines = ["0", " 0 700000 65536", "0:0", "0:0", "0", "0"];
        wait_until("its first lines", || agent.output(1).len() >= 8).await;
        let seen = agent.output(1);
        assert_eq!(seen[..6], lines, "{seen:?}");
        // Line 6 is not checked: in a user namespace, `/sys` shows the interfaces of the machine that runs
        // the test. Line 7 is the first port that unprivileged users can listen on: all ports are allowed.
        assert_eq!(seen[7], "0");
        let inside =
            agent.exec(1, "cat /proc/self/uid_map /data/new; ip -o link show eth0 | grep -c eth0").await;
        assert!(inside.contains("700000") && inside.contains("new\n1"), "{inside}");
        let uid = std::fs::metadata(format!("/proc/{}", status.pid.unwrap())).unwrap().uid();
        assert_eq!(uid, 700_000, "on the node, the process runs as an unprivileged user");
        let new = node.path("data/volumes/shared/_data/new");
        assert_eq!(
            std::fs::metadata(&new).unwrap().uid(),
            0,
            "on disk, the file has the same owner as in the container"
        );

        // A container without a user namespace sees the same owners.
        let mut host = script_task(2, "cat /proc/self/uid_map | tr -s ' '; stat -c %u /data/new");
        let container = host.container.as_mut().unwrap();
        container.mounts = vec![mount()];
        container.isolation = Some(Isolation { host_users: true, ..Isolation::default() });
        // Only containers without a user namespace of their own can use the node's network.
        let mut rejected = script_task(3, "true");
        rejected.container.as_mut().unwrap().network_mode = "host".into();
        agent.assign(vec![web, host, rejected]).await;
        agent.wait_for_state(2, TaskState::Complete).await;
        assert_eq!(agent.output(2)[1..], ["0"]);
        let status = agent.wait_for_state(3, TaskState::Rejected).await;
        assert!(status.message.contains("userns_mode: host"), "{}", status.message);

        agent.assign(Vec::new()).await;
        agent.wait_until_no_tasks().await;
        assert!(new.exists(), "the volume outlives its mounts");
        agent.bridge.remove().await.unwrap();
        agent.kill().await;
        node.assert_clean();
    });
}

#[test]
fn a_command_in_another_task_runs_once_outlives_the_agent_and_leaves_that_task_alone() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let web = script_task(1, "echo own >/tmp/file; exec sleep 1000");
        let create_command = |id, script| {
            let mut task = script_task(id, script);
            task.hosts.insert("web".to_owned(), web.id.clone());
            let container = task.container.as_mut().unwrap();
            container.image = String::new();
            container.exec_in = Some("web".to_owned());
            container.network_mode = "none".to_owned();
            container.environment.insert("WORD".to_owned(), "given".to_owned());
            task
        };
        let ends = create_command(
            2,
            "until [ -e /tmp/end ]; do sleep 0.05; done; echo $WORD $(cat /tmp/file); exit 3",
        );
        let stopped = create_command(3, "sleep 999 & touch /tmp/waits; wait");
        let mut missing = create_command(4, "");
        missing.container.as_mut().unwrap().command.as_mut().unwrap().items = vec!["missing".to_owned()];
        agent.assign(vec![web.clone(), ends.clone(), stopped.clone(), missing]).await;
        let web_pid = agent.wait_for_state(1, TaskState::Running).await.pid.unwrap();
        let command_pid = agent.wait_for_state(2, TaskState::Running).await.pid.unwrap();
        let message = agent.wait_for_state(4, TaskState::Failed).await.message;
        assert!(
            message.contains("cannot run the command in web") && message.contains("missing"),
            "{message}"
        );
        let directory = std::path::PathBuf::from(format!("/proc/{web_pid}/root/tmp"));
        wait_until("both programs to start", || {
            directory.join("waits").exists() && directory.join("file").exists()
        })
        .await;
        agent.kill().await;
        std::fs::write(directory.join("end"), "").unwrap();
        wait_until("the command to end", || !is_alive(command_pid)).await;

        let mut agent = node.start_agent().await;
        agent.assign(vec![web, ends, with_desired_state(&stopped, "shutdown")]).await;
        assert_eq!(agent.wait_for_state(2, TaskState::Failed).await.exit.unwrap().code, 3);
        assert_eq!(agent.output(2), ["given own"]);
        agent.wait_for_state(3, TaskState::Shutdown).await;
        let wait_for_child = "while ps | grep -q '[s]leep 999'; do sleep 0.05; done; echo gone";
        assert_eq!(agent.exec(1, wait_for_child).await, "gone\n");
        assert!(is_alive(web_pid));
        agent.remove_all(&node).await;
    });
}
