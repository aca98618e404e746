//! Tests of `ADD` from Git repositories.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tokio::net::TcpListener;

use super::git_server::GitServer;
use super::support::{BuildTest, new_spec};

fn new_test() -> BuildTest {
    BuildTest::new(|container| panic!("{container:?} should not run"))
}

fn read(root: &Path, path: &str) -> String {
    fs::read_to_string(root.join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_repositories_are_added() {
    // A static server only sends the files of a repository, and does not run Git.
    for is_static in [false, true] {
        let server = GitServer::start(is_static).await;
        let repository =
            server.create("app", &[("README", "1"), ("bin/tool", "tool"), ("docs/page", "page")]);
        repository.git(&["tag", "-a", "-m", "First", "v1"]);
        let first = repository.git(&["rev-parse", "HEAD"]);
        repository.commit(&[("README", "2")]);
        let test = new_test();
        let url = server.url("app");
        let dockerfile = format!(
            "FROM scratch\nADD {url} /main/\nADD --keep-git-dir {url}#v1 /tag\nADD {url}#{first}:docs /docs\n\
             ADD --checksum={first} --exclude=bin {url}?tag=v1 /old\n"
        );
        let built = test.build(new_spec(&dockerfile)).await.unwrap();
        test.inspect(&built, |root| {
            assert_eq!([read(root, "main/README"), read(root, "tag/README")], ["2", "1"]);
            assert_eq!([read(root, "docs/page"), read(root, "old/README")], ["page", "1"]);
            let attributes = |path: &str| {
                let metadata = fs::symlink_metadata(root.join(path)).unwrap();
                (metadata.mode() & 0o7777, metadata.uid(), metadata.gid())
            };
            assert_eq!(attributes("main/README"), (0o644, 0, 0));
            assert_eq!([attributes("main/bin/tool"), attributes("main/bin")], [(0o755, 0, 0); 2]);
            assert!(read(root, "tag/.git/config").contains(&url));
            for absent in ["main/.git", "docs/README", "old/.git", "old/bin"] {
                assert!(!root.join(absent).exists(), "{absent}");
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_are_cached() {
    let server = GitServer::start(false).await;
    let repository = server.create("app", &[("file", "1")]);
    let commit = repository.git(&["rev-parse", "HEAD"]);
    let test = new_test();
    let url = server.url("app");
    let branch = format!("FROM scratch\nADD {url}#main /\n");
    let fixed = format!("FROM scratch\nADD {url}#{commit} /\n");
    test.build(new_spec(&branch)).await.unwrap();
    assert!(!test.is_cached());
    // The commit is known, so the server is not needed.
    server.requests.lock().clear();
    test.build(new_spec(&fixed)).await.unwrap();
    assert!(test.is_cached() && server.requests.lock().is_empty());
    repository.commit(&[("file", "2")]);
    let built = test.build(new_spec(&branch)).await.unwrap();
    assert!(!test.is_cached());
    assert_eq!(test.inspect(&built, |root| read(root, "file")).await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn submodules_are_added() {
    let server = GitServer::start(false).await;
    server.create("inner", &[("file", "inner")]);
    let outer = server.create("outer", &[("file", "outer")]);
    outer.git(&["submodule", "--quiet", "add", &server.url("inner"), "sub"]);
    outer.commit(&[]);
    let test = new_test();
    let url = server.url("outer");
    let dockerfile = format!("FROM scratch\nADD {url} /with/\nADD {url}?submodules=false /without/\n");
    let built = test.build(new_spec(&dockerfile)).await.unwrap();
    test.inspect(&built, |root| {
        assert_eq!(read(root, "with/sub/file"), "inner");
        assert!(!root.join("with/sub/.git").exists() && !root.join("without/sub/file").exists());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_repository_without_its_password() {
    let server = GitServer::start(false).await;
    server.create("app", &[("file", "1")]);
    let test = new_test();
    let url = server.url("app");
    let secret_url = url.replace("http://", "http://me:secret@");
    for (source, wanted) in [
        (format!("{secret_url}#none"), "has no branch or tag none"),
        (format!("{secret_url}#main:none"), "has no directory none"),
        (secret_url.replace("app", "none"), "not found"),
        (format!("--checksum=123456789 {secret_url}"), "and not to 123456789"),
        (format!("{secret_url}?ref=main&commit=123456789"), "and not to 123456789"),
    ] {
        let error =
            test.build(new_spec(&format!("FROM scratch\nADD {source} /x\n"))).await.map(drop).unwrap_err();
        assert!(error.starts_with("line 2: ") && error.contains(wanted), "{source}: {error}");
        assert!(!error.contains("secret"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_sent_to_the_server() {
    let server = GitServer::start(false).await;
    server.create("app", &[("file", "1")]);
    let test = new_test();
    let mut spec = new_spec(&format!("FROM scratch\nADD {} /x\n", server.url("app")));
    spec.secrets = [("GIT_AUTH_HEADER".to_owned(), b"Bearer of-the-test".to_vec())].into();
    test.build(spec).await.unwrap();
    let requests = server.requests.lock();
    let is_authorized = |header: &Option<String>| header.as_deref() == Some("Bearer of-the-test");
    assert!(!requests.is_empty() && requests.iter().all(|(_, header)| is_authorized(header)), "{requests:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_submodule_gets_neither_the_ssh_settings_nor_the_keys_of_the_node() {
    let server = GitServer::start(false).await;
    let ssh_server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ssh://git@{}/inner.git", ssh_server.local_addr().unwrap());
    let outer = server
        .create("outer", &[(".gitmodules", &format!("[submodule \"sub\"]\npath = sub\nurl = {url}\n"))]);
    let commit = outer.git(&["rev-parse", "HEAD"]);
    outer.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{commit},sub")]);
    outer.git(&["commit", "-q", "-m", "Add a submodule"]);
    let port = ssh_server.local_addr().unwrap().port().to_string();
    // While `ssh` waits for the server's greeting, its arguments can be read.
    let read_arguments = async {
        let _connection = ssh_server.accept().await.unwrap();
        drop(ssh_server);
        let processes = fs::read_dir("/proc").unwrap().flatten();
        let mut lines =
            processes.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
        lines.find(|line| line.starts_with("ssh\0") && line.contains(&format!("\0{port}\0"))).unwrap()
    };
    let test = new_test();
    let spec = new_spec(&format!("FROM scratch\nADD {} /x\n", server.url("outer")));
    let (built, arguments) = tokio::join!(test.build(spec), read_arguments);
    assert!(built.is_err());
    assert!(arguments.replace('\0', " ").contains("-F /dev/null -o IdentityFile=/dev/null"), "{arguments}");
}
