//! Tests of containers that use namespaces of other tasks, and devices of the node that CDI files (Container
//! Device Interface) describe.

use std::fs;

use crate::support::real_node::{Node, script_task, with_desired_state};
use crate::support::{in_own_network, wait_until};
use wharf_model::{TaskState, ids::TaskId};
use wharf_proto::v1::{Isolation, Mount, VolumeMount, mount};

#[test]
fn a_container_uses_the_namespaces_of_another_task() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let owner = script_task(1, "echo kept > /dev/shm/note; exec sleep 98765");
        let line = "until [ -e /dev/shm/note ]; do sleep 0.1; done; cat /dev/shm/note; hostname; cat /etc/hostname; \
                    ps | grep -c '[s]leep 98765'; ip -o -4 addr show eth0; cat /etc/hosts";
        let mut user = script_task(2, line);
        let container = user.container.as_mut().unwrap();
        container.network_mode = "service:front".into();
        container.isolation = Some(Isolation {
            ipc: "service:front".into(),
            pid: "service:front".into(),
            ..Isolation::default()
        });
        // Task 1 is the task of the service `front`.
        user.hosts = [("front".to_owned(), TaskId(1).to_string())].into();

        agent.assign(vec![user.clone()]).await;
        wait_until("the second task to wait", || {
            agent.status(2).is_some_and(|status| status.message.contains("waiting for front"))
        })
        .await;
        agent.assign(vec![owner, user]).await;
        agent.wait_for_state(2, TaskState::Complete).await;
        // Task 2 sees the shared memory, the host name, the process, the address and the hosts file of
        // task 1.
        let output = agent.output(2).join("\n");
        let expected = agent.exec(1, "ip -o -4 addr show eth0; cat /etc/hosts").await;
        assert_eq!(output, format!("kept\nweb-1\nweb-1\n1\n{}", expected.trim_end()));

        // Without a mount at `/dev/shm`, the owner decides what is there.
        let mut owner = script_task(3, "mkdir /other; ln -s /other /dev/shm; echo ready; exec sleep 98765");
        owner.container.as_mut().unwrap().isolation =
            Some(Isolation { ipc: "none".into(), ..Isolation::default() });
        agent.assign(vec![owner.clone()]).await;
        agent.wait_for_state(3, TaskState::Running).await;
        wait_until("the link", || agent.output(3) == ["ready"]).await;
        let mut user = script_task(4, "true");
        user.container.as_mut().unwrap().isolation =
            Some(Isolation { ipc: "service:front".into(), ..Isolation::default() });
        user.hosts = [("front".to_owned(), TaskId(3).to_string())].into();
        agent.assign(vec![owner, user]).await;
        let failed = agent.wait_for_state(4, TaskState::Failed).await;
        assert!(failed.message.contains("has no shared memory"), "{}", failed.message);
        agent.remove_all(&node).await;
    });
}

#[test]
fn a_subpath_that_becomes_a_link_before_the_start_stays_in_its_volume() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let volume = node.path("data/volumes/shop_data/_data");
        let outside = node.path("outside");
        for (directory, text) in [(volume.join("sub"), "inside\n"), (outside.clone(), "outside\n")] {
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("note"), text).unwrap();
        }
        let mount = |subpath: &str, target: &str| {
            let volume =
                VolumeMount { name: Some("shop_data".into()), nocopy: true, subpath: Some(subpath.into()) };
            Mount { target: target.into(), kind: Some(mount::Kind::Volume(volume)), ..Mount::default() }
        };
        let mut task = script_task(1, "cat /data/note /note");
        task.container.as_mut().unwrap().mounts = vec![mount("sub", "/data"), mount("sub/note", "/note")];
        agent.assign(vec![with_desired_state(&task, "ready")]).await;
        agent.wait_for_state(1, TaskState::Ready).await;
        fs::rename(volume.join("sub"), volume.join("moved")).unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("sub")).unwrap();
        agent.assign(vec![task]).await;
        agent.wait_for_state(1, TaskState::Complete).await;
        assert_eq!(agent.output(1), ["inside", "inside"]);
        agent.remove_all(&node).await;
        assert!(volume.join("moved/note").exists());
    });
}

#[test]
fn a_container_gets_everything_that_its_device_needs() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let directory = node.path("cdi");
        let seen = node.path("cdi/hook");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("widget.conf"), "speed=9\n").unwrap();
        let specification = format!(
            "
cdiVersion: 0.6.0
kind: example.com/widget
containerEdits: {{env: [WIDGETS=yes]}}
devices:
  - name: w0
    containerEdits:
      env: [WIDGET=w0]
      deviceNodes: [{{path: /dev/widget, hostPath: /dev/loop7, permissions: r, fileMode: 0o640, gid: 44}}]
      mounts: [{{hostPath: {}, containerPath: /etc/widget.conf, options: [ro, nosuid, nodev, bind]}}]
      hooks: [{{hookName: createRuntime, path: /bin/sh, args: [sh, -c, 'echo $STATE > {}'], env: [STATE=made]}}]
  - {{name: w1, containerEdits: {{env: [WIDGET=w1]}}}}
",
            directory.join("widget.conf").display(),
            seen.display()
        );
        fs::write(directory.join("widget.yaml"), specification).unwrap();
        let mut task =
            script_task(1, "echo $WIDGETS $WIDGET; cat /etc/widget.conf; stat -c '%t:%T %a %g' /dev/widget");
        task.devices = vec!["example.com/widget=w0".to_owned()];
        let mut missing = script_task(2, "true");
        missing.devices = vec!["example.com/widget=w7".to_owned()];
        agent.assign(vec![task, missing]).await;
        agent.wait_for_state(1, TaskState::Complete).await;
        // `/dev/loop7` has the device number 7:7.
        assert_eq!(agent.output(1), ["yes w0", "speed=9", "7:7 640 44"]);
        assert_eq!(fs::read_to_string(seen).unwrap(), "made\n");
        let failed = agent.wait_for_state(2, TaskState::Failed).await;
        assert!(failed.message.contains("example.com/widget=w7"), "{}", failed.message);
        agent.remove_all(&node).await;
    });
}
