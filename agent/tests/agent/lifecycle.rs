//! Tests of standalone containers with the real runtime, images and networks.

use wharf_image::formats::config::ConfigFile;
use wharf_model::ContainerPhase;
use wharf_proto::v1::interaction::What;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{
    AssignedTask, Attach, Commit, CopyIn, CopyOut, Diff, EndOfInput, Lifecycle, Mount, StartContainer,
    StatPath, StringList, Terminal, VolumeMount, client_frame, mount,
};

use crate::support::client::Client;
use crate::support::real_node::{Agent, IMAGE, Node, script_task};
use crate::support::{in_own_network, run, wait_until};

/// Returns the assignment of task 1: a standalone container, which runs a shell script whenever it is
/// started.
fn container(text: &str) -> AssignedTask {
    let mut task = script_task(1, text);
    task.container.as_mut().unwrap().lifecycle = Some(Lifecycle::default());
    task
}

async fn start(agent: &Agent) {
    let started = agent.interact(None, 1, What::Start(StartContainer::default())).wait_for_result().await;
    assert_eq!(started, (0, String::new()));
}

async fn wait_until_exited(agent: &Agent) {
    let phase = || Some(agent.status(1)?.container?.state.phase);
    wait_until("the program to exit", || phase() == Some(ContainerPhase::Exited)).await;
}

/// Reads output until it ends with `text`.
async fn read_until(client: &mut Client, text: &str) -> String {
    let mut output = String::new();
    while !output.ends_with(text) {
        if let Frame::Output(bytes) = client.next().await {
            output.push_str(std::str::from_utf8(&bytes).unwrap());
        }
    }
    output
}

#[test]
fn clients_that_attach_before_each_start_get_all_output_and_can_send_input() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let mut task = container("echo first; cat; echo last; exit 7");
        task.container.as_mut().unwrap().terminal =
            Some(Terminal { stdin_open: true, ..Terminal::default() });
        agent.assign(vec![task]).await;
        for _ in 0..2 {
            let attach = |owner| agent.interact(None, 1, What::Attach(Attach { input: true, owner }));
            let mut owner = attach(true);
            let mut other = attach(false);
            owner.wait_until_begun().await;
            other.wait_until_begun().await;
            start(&agent).await;
            // The end of this client's input does not close the container's.
            other.send(client_frame::Frame::Input(b"one\n".to_vec().into())).await;
            other.send(client_frame::Frame::EndOfInput(EndOfInput {})).await;
            assert_eq!(read_until(&mut owner, "one\n").await, "first\none\n");
            owner.send(client_frame::Frame::Input(b"two\n".to_vec().into())).await;
            owner.send(client_frame::Frame::EndOfInput(EndOfInput {})).await;
            for (client, expected) in [(owner, "two\nlast\n"), (other, "first\none\ntwo\nlast\n")] {
                let (output, ended) = client.finish().await;
                assert_eq!((String::from_utf8(output).unwrap().as_str(), ended.unwrap().code), (expected, 7));
            }
            wait_until_exited(&agent).await;
        }
        // The log contains both runs.
        let run = ["first", "one", "two", "last"];
        assert_eq!(agent.output(1), [run, run].concat());
        agent.remove_all(&node).await;
    });
}

#[test]
fn a_container_starts_although_its_previous_link_still_exists() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        agent.assign(vec![container("echo started")]).await;
        run("ip", &["link", "add", "wh1", "type", "bridge"]);
        start(&agent).await;
        wait_until_exited(&agent).await;
        assert_eq!(agent.output(1), ["started"]);
        agent.remove_all(&node).await;
    });
}

#[test]
fn files_of_a_container_are_available_while_its_program_does_not_run() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        // Only `Diff` and `Commit` below need the builder: it reads the image's layers.
        let builder = agent.builder(&node);
        let mut task = container("cat /data/in; hostname; echo new >/tmp/new; echo out >/vol/out");
        let volume = VolumeMount { name: Some("results".into()), ..VolumeMount::default() };
        task.container.as_mut().unwrap().mounts =
            vec![Mount { target: "/vol".into(), kind: Some(mount::Kind::Volume(volume)), read_only: false }];
        agent.assign(vec![task]).await;

        let copy = CopyIn { path: b"/data".to_vec().into(), ..CopyIn::default() };
        let copy = agent.interact(None, 1, What::CopyIn(copy));
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(5);
        header.set_mode(0o644);
        archive.append_data(&mut header, "in", &b"care\n"[..]).unwrap();
        copy.send(client_frame::Frame::Input(archive.into_inner().unwrap().into())).await;
        copy.send(client_frame::Frame::EndOfInput(EndOfInput {})).await;
        copy.wait_for_result().await;
        start(&agent).await;
        wait_until_exited(&agent).await;
        let id = wharf_engine::container_id(wharf_model::ids::TaskId(1));
        assert_eq!(agent.output(1), ["care", &id[..12]]);

        let stat = |path: &str| What::StatPath(StatPath { path: path.as_bytes().to_vec().into() });
        match agent.interact(None, 1, stat("/vol/out")).next().await {
            // The mode is the mode of a regular file (0o100_000) with the permissions 0o644.
            Frame::Found(found) => assert_eq!((found.folder, found.size, found.mode), (false, 4, 0o100_644)),
            other => panic!("expected the properties, got {other:?}"),
        }
        let missing = agent.interact(None, 1, stat("/vol/missing")).finish().await.1.unwrap_err();
        assert_eq!(missing.code, i32::from(tonic::Code::NotFound));
        let copy = CopyOut { path: b"/vol/out".to_vec().into(), ..CopyOut::default() };
        let (archive, _) = agent.interact(None, 1, What::CopyOut(copy)).finish().await;
        let mut archive = tar::Archive::new(archive.as_slice());
        let mut entry = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!(entry.path().unwrap().to_str(), Some("out"));
        assert_eq!(std::io::read_to_string(&mut entry).unwrap(), "out\n");

        let mut changes = Vec::new();
        let mut diff = agent.interact(Some(&builder), 1, What::Diff(Diff {}));
        while let Frame::Changes(batch) = diff.next().await {
            let text = |path: &[u8]| String::from_utf8_lossy(path).into_owned();
            changes
                .extend(batch.changes.iter().map(|change| format!("{} {}", change.kind, text(&change.path))));
        }
        assert_eq!(changes, ["C /data", "A /data/in", "C /tmp", "A /tmp/new"]);
        let name = "localhost/saved:1";
        let commit = Commit { name: name.into(), local: true, ..Commit::default() };
        agent.interact(Some(&builder), 1, What::Commit(commit)).wait_for_result().await;
        let saved = agent.images.get(&name.parse().unwrap()).unwrap();
        let config = agent.images.content().read(&saved.config_digest, 1 << 20).unwrap();
        let parent = agent.images.get(&IMAGE.parse().unwrap()).unwrap().config_digest;
        let config = ConfigFile::parse(&config).unwrap();
        assert_eq!(config.parent, Some(parent.to_string()));
        assert!(config.history.last().unwrap().created_by.as_ref().unwrap().contains("cat /data/in"));

        // The program ends while its files are read.
        for _ in 0..20 {
            start(&agent).await;
            agent.interact(None, 1, stat("/tmp/new")).wait_for_result().await;
            wait_until_exited(&agent).await;
        }
        drop(builder);
        agent.remove_all(&node).await;
    });
}

#[test]
fn only_one_of_two_servers_that_start_at_once_gets_the_files_of_a_database() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let create_server = |id| {
            let mut task = script_task(id, "");
            let spec = task.container.as_mut().unwrap();
            let words = ["sh", "-c", "exec sleep 600", "entrypoint"].map(str::to_owned);
            spec.entrypoint = Some(StringList { items: words.to_vec() });
            spec.command = Some(StringList { items: vec!["postgres".to_owned()] });
            spec.lifecycle = Some(Lifecycle { image_name: "postgres:17".into(), ..Lifecycle::default() });
            let volume = VolumeMount { name: Some("tables".into()), ..VolumeMount::default() };
            spec.mounts = vec![Mount {
                target: "/vol".into(),
                kind: Some(mount::Kind::Volume(volume)),
                read_only: false,
            }];
            task
        };
        agent.assign(vec![create_server(1), create_server(2)]).await;
        let request = |id| agent.interact(None, id, What::Start(StartContainer::default()));
        let (first, second) = tokio::join!(request(1).finish(), request(2).finish());
        let mut messages = [first.1.unwrap().message, second.1.unwrap().message];
        messages.sort();
        assert!(
            messages[0].is_empty() && messages[1].contains("two servers would damage it"),
            "{messages:?}"
        );
        agent.remove_all(&node).await;
    });
}
