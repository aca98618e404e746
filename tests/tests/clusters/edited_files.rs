//! Neither an apply nor a restore passes over the files of a user. Two agents share the machine, so no
//! directory is used in place, and both see the same paths.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;

use crate::project_files::{Project, assert_contains, run_in};
use wharf_client::{Client, contexts::Contexts};
use wharf_proto::v1::{Cause, VolumeJobRequest, volume_job_request::What};
use wharf_tests::{Cluster, Options, import_busybox};

const SERVER: &str = "name: chat
services:
  server:
    image: $IMAGE
    command: [sleep, '1000000']
    init: true
    volumes: ['./files:/data']
    deploy: {replicas: REPLICAS, update_config: {monitor: 1s}}
";

#[test]
fn an_apply_stops_at_the_edit_of_a_generated_file() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let chat = Project::create(&cluster, "chat", &import_busybox(&cluster, "1"));
    let outside = cluster.write_file("outside", "private");
    chat.write("compose.yaml", &SERVER.replace("REPLICAS", "0"));
    chat.apply(&[]);
    let generate =
        format!("printf sqlite >/data/settings; ln -s {outside} /data/link; chown -hR 991:991 /data");
    cluster.run_ok(&["run", "--rm", "--service", "chat/server", "sh", "-c", &generate]);

    let settings = chat.directory.join("files/settings").display().to_string();
    fs::create_dir(chat.directory.join("files")).unwrap();
    cluster.run_ok(&["cp", "chat_dir.files:/settings", &settings]);
    assert_eq!(fs::read_to_string(&settings).unwrap(), "sqlite");
    let key = cluster.write_file("key", "signed");
    cluster.run_ok(&["cp", &key, "chat_dir.files:/"]);

    // A link in the volume means a path in the volume.
    cluster.expect_refusal("cp -L chat_dir.files:/link -", "does not exist");
    cluster.run_err(&["cp", &key, "chat_dir.files:/link"]);
    assert_eq!(fs::read_to_string(&outside).unwrap(), "private");

    chat.write("files/settings", "postgres");
    chat.write("compose.yaml", &SERVER.replace("REPLICAS", "1"));
    let (_, refusal) = cluster.run_err(&["apply", "--yes", "-f", &chat.file()]);
    let remedy = "volume resolve chat_dir.files --keep project";
    assert_contains(&refusal, &["have changed ./files/settings", remedy]);
    assert!(cluster.all_tasks("chat/server").is_empty());
    assert_contains(&cluster.run_line(remedy), &["when you apply the stack again"]);
    chat.apply(&[]);
    let found = run_in(&cluster, "chat/server", "cd /data; cat settings key; stat -c ' %u' settings key");
    assert_eq!(found, "postgressigned 991\n 991\n");
}

/// Requests a restore as `wharf machine add --restore` does, which asks nobody. Returns the job's error.
fn restore_unasked(cluster: &Cluster, volume: &str, node: &str) -> Option<tonic::Status> {
    let contexts = Contexts::in_directory(cluster.path("client").into());
    let context = contexts.load(&contexts.select(None).unwrap()).unwrap();
    let client = Client::new(context.addresses.clone(), context.credentials().unwrap());
    let request = VolumeJobRequest {
        names: vec![volume.to_owned()],
        node: node.to_owned(),
        what: Some(What::RestoreBackup("latest".to_owned())),
        ..VolumeJobRequest::default()
    };
    let restoring = cluster.client_host().spawn(async move {
        let started =
            client.write(request, |mut api, request| async move { api.run_volume_job(request).await });
        let mut progress = started.await.unwrap();
        loop {
            match progress.message().await {
                Ok(Some(_)) => {}
                ended => return ended.err(),
            }
        }
    });
    restoring.join().unwrap()
}

#[test]
fn a_restore_on_another_node_keeps_the_files_of_a_directory_until_a_user_agrees() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let (media, repository) = (cluster.path("media"), cluster.path("repository"));
    for directory in [&media, &repository] {
        fs::create_dir(directory).unwrap();
    }
    let film = cluster.write_file("media/film", "old");
    let password = cluster.write_file("password", "word");
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        "name: tv
services:
  web:
    image: {image}
    command: [sleep, '1000000']
    init: true
    volumes: ['media:/media']
    deploy: {{placement: {{constraints: [node.hostname == a2]}}, update_config: {{monitor: 1s}}}}
volumes:
  media:
    driver_opts: {{type: none, o: bind, device: {media}}}
    x-wharf-backup: {{repository: {repository}, secrets: {{password: word}}}}
secrets: {{word: {{file: {password}}}}}
"
    ));
    cluster.run_line("volume backup tv_media");
    fs::write(&film, "new").unwrap();
    cluster.kill_agent(1);
    cluster.run_line("node rm a2 --force --yes");

    let refusal = restore_unasked(&cluster, "tv_media", "a1").expect("the directory has files");
    assert!(Cause::read(&refusal).keeps_files, "{refusal}");
    assert_eq!(fs::read_to_string(&film).unwrap(), "new");
    let remedy = "volume restore tv_media --backup latest --node a1";
    assert_contains(refusal.message(), &["which were kept", remedy]);
    cluster.run_line(&format!("{remedy} --yes --detach"));
    assert_eq!(fs::read_to_string(&film).unwrap(), "old");

    // A new disk lacks the directory.
    fs::remove_dir_all(&media).unwrap();
    cluster.run_line("volume restore tv_media --backup latest --yes --detach");
    assert_eq!(fs::read_to_string(&film).unwrap(), "old");
}
