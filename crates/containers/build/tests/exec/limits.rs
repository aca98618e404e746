//! Tests of the limits of builds: the node's network, and separate caches for users.

use std::fs;

use wharf_build::dockerfile::RunNetwork;
use wharf_build::exec::{BuildSpec, Container, MountSource, UserLimits};

use tokio::net::TcpListener;

use super::git_server::GitServer;
use super::support::{BuildTest, new_spec, text};

fn limit(spec: BuildSpec, cache_scope: &str, host_network: bool) -> BuildSpec {
    BuildSpec {
        limits: Some(UserLimits {
            cache_scope: cache_scope.to_owned(),
            host_network,
            ..UserLimits::default()
        }),
        ..spec
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_network_of_the_node_needs_the_flag_and_a_permit() {
    let test = BuildTest::new(|container| i32::from(container.network != RunNetwork::Host));
    let build = async |spec: BuildSpec| test.build(spec).await.map(drop);
    let plain = new_spec("FROM scratch\nRUN --network=host x\n");
    let mut allowed = plain.clone();
    allowed.command_settings.allow_host_network = true;
    build(allowed.clone()).await.unwrap();
    // The step is in the cache now.
    assert!(build(plain.clone()).await.unwrap_err().contains("--allow network.host"));
    assert!(build(limit(plain, "a", true)).await.unwrap_err().contains("--allow network.host"));
    let mut for_all_commands = new_spec("FROM scratch\nRUN y\nRUN --network=host z\n");
    for_all_commands.command_settings.network = RunNetwork::Host;
    build(for_all_commands.clone()).await.unwrap();
    for spec in [allowed, for_all_commands] {
        let refused = build(limit(spec.clone(), "a", false)).await.unwrap_err();
        assert!(refused.contains("wharf permit add STACK host-network"), "{refused}");
        build(limit(spec, "a", true)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_get_neither_local_downloads_nor_a_higher_priority() {
    let test = BuildTest::new(|_| 0);
    let server = GitServer::start(true).await;
    server.create("app", &[("README", "1")]);
    for source in [format!("{}/info/refs", server.url("app")), server.url("app")] {
        let download = new_spec(&format!("FROM scratch\nADD {source} /added\n"));
        test.build(limit(download.clone(), "a", true)).await.unwrap();
        server.requests.lock().clear();
        let refused = test.build(limit(download, "a", false)).await.map(drop).unwrap_err();
        assert!(refused.contains("host-network"), "{refused}");
        assert!(server.requests.lock().is_empty(), "{source}");
    }

    let mut urgent = new_spec("FROM scratch\nRUN x\n");
    urgent.command_settings.ulimits.insert("rtprio".to_owned(), (99, 99));
    test.build(urgent.clone()).await.unwrap();
    assert!(test.build(limit(urgent, "a", true)).await.map(drop).unwrap_err().contains("rtprio"));
}

#[tokio::test(flavor = "multi_thread")]
async fn base_images_and_caches_of_users_come_from_no_local_service() {
    let test = BuildTest::new(|_| 0);
    let server = GitServer::start(true).await;
    let url = server.url("app");
    let host = url.split('/').nth(2).unwrap();
    let mut spec = limit(new_spec(&format!("FROM {host}/base:1\n")), "a", false);
    spec.cache_from = vec![format!("{host}/cache:1").parse().unwrap()];
    let refused = test.build(spec.clone()).await.map(drop).unwrap_err();
    assert!(refused.contains("on the node itself"), "{refused}");
    assert!(server.requests.lock().is_empty());
    // The server is no registry, so the build fails for another reason.
    spec.limits.as_mut().unwrap().local_registries = vec![host.to_owned()];
    let failed = test.build(spec).await.map(drop).unwrap_err();
    assert!(!failed.contains("on the node itself"), "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_build_reads_no_image_that_its_user_may_not_read() {
    let test = BuildTest::new(|_| 0);
    let server = GitServer::start(true).await;
    let url = server.url("app");
    let host = url.split('/').nth(2).unwrap();
    let table = [("bank/*", false), ("bank-*", false), ("bank/base", true), ("bank-eu-*", true)];
    let is_refused = async |dockerfile: String| {
        let mut spec = limit(new_spec(&dockerfile), "a", true);
        spec.limits.as_mut().unwrap().image_reads =
            table.iter().map(|(key, is_open)| (format!("{host}/{key}"), *is_open)).collect();
        // The server is no registry, so each build fails.
        test.build(spec).await.map(drop).unwrap_err().contains("you may not use the image")
    };
    for dockerfile in [
        format!("FROM {host}/bank/web:1\n"),
        format!("FROM {host}/bank-web\n"),
        format!("FROM scratch\nCOPY --from={host}/bank/base2 / /\n"),
        format!("FROM scratch\nRUN --mount=from={host}/bank/a/b,target=/m x\n"),
    ] {
        assert!(is_refused(dockerfile.clone()).await, "{dockerfile}");
    }
    assert!(server.requests.lock().is_empty());
    for open in ["bank/base", "bank-eu-web", "bank-us/web", "banking"] {
        assert!(!is_refused(format!("FROM {host}/{open}\n")).await, "{open}");
    }
}

/// Adds the text of the command to a file in the cache mount, and copies this file into the image.
fn append_to_cache(container: &Container) -> i32 {
    let MountSource::Path(cache) = &container.mounts[0].source else { return 1 };
    let content = fs::read_to_string(cache.join("file")).unwrap_or_default() + text(container);
    for directory in [cache, &container.rootfs] {
        fs::write(directory.join("file"), &content).unwrap();
    }
    0
}

#[tokio::test(flavor = "multi_thread")]
async fn teams_share_neither_cache_mounts_nor_results_of_steps() {
    let test = BuildTest::new(append_to_cache);
    let build = async |scope: Option<&str>, command: &str| {
        let spec = new_spec(&format!("FROM scratch\nRUN --mount=type=cache,target=/c {command}\n"));
        let spec = scope.map_or(spec.clone(), |scope| limit(spec, scope, false));
        let built = test.build(spec).await.unwrap();
        test.inspect(&built, |root| fs::read_to_string(root.join("file")).unwrap()).await
    };
    assert_eq!(build(Some("shop"), "a").await, "a");
    assert_eq!(build(Some("shop"), "b").await, "ab");
    assert_eq!(build(Some("blog"), "b").await, "b");
    assert_eq!(build(None, "b").await, "b");
    // If the step ran again, it would add another letter.
    assert_eq!(build(Some("shop"), "b").await, "ab");
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_mounts_are_deleted_unless_a_command_has_mounted_them() {
    let (entered, has_entered) = std::sync::mpsc::channel();
    let gate = std::sync::Arc::new(std::sync::Barrier::new(2));
    let own_gate = gate.clone();
    let test = BuildTest::new(move |container| {
        let code = append_to_cache(container);
        entered.send(()).unwrap();
        own_gate.wait();
        code
    });
    // Returns the content of the cache, and the bytes that were deleted while it was mounted.
    let has_entered = std::sync::Arc::new(std::sync::Mutex::new(has_entered));
    let build = async |command: &str| {
        let spec = new_spec(&format!("FROM scratch\nRUN --mount=type=cache,target=/c {command}\n"));
        let builder = test.builder.clone();
        let gate = gate.clone();
        let has_entered = has_entered.clone();
        let runtime = tokio::runtime::Handle::current();
        let deletion = std::thread::spawn(move || {
            has_entered.lock().unwrap().recv().unwrap();
            let freed = runtime.block_on(builder.delete_caches(std::time::Duration::ZERO));
            gate.wait();
            freed.unwrap()
        });
        let built = test.build(spec).await.unwrap();
        let content = test.inspect(&built, |root| fs::read_to_string(root.join("file")).unwrap()).await;
        (content, deletion.join().unwrap())
    };
    assert_eq!(build("a").await, ("a".to_owned(), 0));
    assert_eq!(build("b").await, ("ab".to_owned(), 0));
    assert_eq!(test.builder.delete_caches(std::time::Duration::ZERO).await.unwrap(), 2);
    assert_eq!(build("c").await, ("c".to_owned(), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn users_of_different_stacks_share_no_keys_of_ssh_servers() {
    let test = BuildTest::new(|_| 0);
    let mut files = Vec::new();
    for scope in [None, Some("shop"), Some("blog"), Some("shop")] {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        // While `ssh` waits for the server's greeting, its arguments can be read.
        let read_file = async move {
            let _connection = server.accept().await.unwrap();
            drop(server);
            let port = format!("\0{}\0", address.port());
            let processes = fs::read_dir("/proc").unwrap().flatten();
            let mut lines =
                processes.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
            let line = lines.find(|line| line.starts_with("ssh\0") && line.contains(&port)).unwrap();
            line.split('\0').find(|word| word.starts_with("UserKnownHostsFile=")).unwrap().to_owned()
        };
        let mut spec = new_spec(&format!("FROM scratch\nADD ssh://git@{address}/app.git /x\n"));
        if let Some(scope) = scope {
            spec = limit(spec, scope, true);
        }
        files.push(tokio::join!(test.build(spec), read_file).1);
    }
    assert_eq!(files.pop().as_ref(), files.get(1), "one stack keeps its keys");
    assert_eq!(std::collections::BTreeSet::from_iter(&files).len(), 3, "{files:?}");
}
