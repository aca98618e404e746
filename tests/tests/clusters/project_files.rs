//! Tests that the files of a project reach the nodes. The nodes of a test cluster share the machine's disk,
//! so the project is moved away while tasks start.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    time::Instant,
};
use wharf_tests::{Cluster, Options, directory_contains, import_busybox, wait_until};

/// Text that must reach no disk of the cluster.
const PASSWORD: &str = "a-password-in-a-mounted-file";
/// Settings of a service that only waits.
const IDLE: &str = "image: $IMAGE, command: [sleep, '1000000'], init: true, restart: always, deploy: {update_config: {monitor: 1s}}";

pub(crate) struct Project<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) directory: PathBuf,
}

impl<'a> Project<'a> {
    pub(crate) fn create(cluster: &'a Cluster, name: &str, image: &str) -> Self {
        let project = Project { cluster, directory: cluster.path(&format!("projects/{name}")).into() };
        project.write(".env", &format!("IMAGE={image}\n"));
        project
    }

    pub(crate) fn write(&self, path: &str, content: &str) {
        let path = self.directory.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn declare(&self, services: &[(&str, &str)]) {
        let lines = services.iter().map(|(name, keys)| format!("  {name}: {{{IDLE}, {keys}}}\n"));
        self.write("compose.yaml", &format!("services:\n{}", lines.collect::<Vec<_>>().concat()));
    }

    pub(crate) fn file(&self) -> String {
        self.directory.join("compose.yaml").display().to_string()
    }

    pub(crate) fn apply(&self, options: &[&str]) -> String {
        self.cluster.run_ok(&[options, &["apply", "--yes", "-f", &self.file()]].concat())
    }

    pub(crate) fn apply_as(&self, stack: &str) -> String {
        self.cluster.run_ok(&["apply", "--yes", "-p", stack, "-f", &self.file()])
    }
}

pub(crate) fn run_in(cluster: &Cluster, task: &str, script: &str) -> String {
    cluster.run_ok(&["exec", task, "--", "sh", "-c", script])
}

fn list_ids(cluster: &Cluster, service: &str) -> Vec<String> {
    cluster.running_tasks(service).into_iter().map(|task| task.id).collect()
}

/// Returns the bytes that the client's machine has sent to others.
fn count_sent_bytes(cluster: &Cluster) -> usize {
    let table = cluster.client_host().command("cat").arg("/proc/net/dev").output().unwrap().stdout;
    let table = String::from_utf8(table).unwrap();
    let links = table.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim() != "lo");
    links.map(|(_, counters)| counters.split_whitespace().nth(8).unwrap().parse::<usize>().unwrap()).sum()
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[test]
fn files_travel_with_their_version_and_what_containers_write_stays() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    // The second node maps the users of its containers to other ids.
    let (run, data) = cluster.agent_dirs(1);
    for directory in [run, data] {
        fs::set_permissions(directory.parent().unwrap(), Permissions::from_mode(0o711)).unwrap();
    }
    let address = cluster.agent_host(1).address.clone();
    cluster.kill_agent(1);
    cluster.start_agent_with_options(1, &["--advertise", &address, "--userns-remap", "300000:65536"]);
    cluster.wait_until_nodes_are_ready();
    let image = import_busybox(&cluster, "1");
    let context = cluster.path("anna.json");
    cluster.run_ok(&["user", "add", "anna", "--role", "deploy:shop", "--context-file", &context]);
    cluster.run_ok(&["context", "add", &context, "--name", "anna"]);
    let shop = Project::create(&cluster, "shop", &image);
    check_travelling_files(&shop);
    check_download(&shop);
    check_data(&Project::create(&cluster, "blog", &image));

    cluster.run_ok(&["down", "shop", "blog", "--yes"]);
    cluster.expect_refusal("download shop", "there is no stack shop");
    // Its data stays, and may need the keys in its files.
    cluster.run_ok(&["download", "blog", &cluster.path("projects/removed")]);
    assert!(fs::read_to_string(cluster.path("projects/removed/.env")).unwrap().contains(&image));
    let is_kept =
        || [0, 1].map(|index| directory_contains(&cluster.agent_dirs(index).0.join("secrets"), PASSWORD));
    wait_until("the nodes forget the files", 60, is_kept, |kept| *kept == [false, false]);
}

/// A user without permits applies files, changes them, and undoes that.
fn check_travelling_files(shop: &Project<'_>) {
    let cluster = shop.cluster;
    let as_anna = ["--context", "anna"];
    let large: String = (0..200_000).map(|number| number.to_string()).collect();
    for (path, content) in [
        ("conf/a.conf", "one"),
        ("conf/private", PASSWORD),
        ("conf/large", large.as_str()),
        ("run.sh", "#!/bin/sh\necho ran"),
        ("notes", ""),
    ] {
        shop.write(path, content);
    }
    for (path, mode) in [("conf/private", 0o600), ("run.sh", 0o750)] {
        fs::set_permissions(shop.directory.join(path), Permissions::from_mode(mode)).unwrap();
    }
    symlink("a.conf", shop.directory.join("conf/link")).unwrap();
    shop.declare(&[
        ("web", "user: nobody, volumes: ['./conf:/etc/app:ro'], tmpfs: [/etc/app/inner/cache]"),
        ("job", "volumes: ['./run.sh:/run.sh:ro']"),
    ]);
    let plan = shop.apply(&as_anna);
    assert_contains(&plan, &["./conf (a.conf, large, link, private) is uploaded with the stack"]);
    assert_eq!(run_in(cluster, "shop/job.1", "/run.sh; stat -c %a /run.sh"), "ran\n750\n");

    let moved = shop.directory.with_extension("moved");
    fs::rename(&shop.directory, &moved).unwrap();
    cluster.run_ok(&["scale", "shop/web=2"]);
    let tasks = cluster.wait_for_running("shop/web", 2, 60);
    assert_eq!(tasks.iter().map(|task| &task.node).collect::<BTreeSet<_>>().len(), 2);
    for task in ["shop/web.1", "shop/web.2"] {
        let script = "cd /etc/app; cat link private; readlink link; wc -c <large; touch a.conf 2>&1; true";
        assert_contains(
            &run_in(cluster, task, script),
            &[&format!("one{PASSWORD}a.conf\n{}\n", large.len()), "Read-only"],
        );
    }
    fs::rename(&moved, &shop.directory).unwrap();
    for directory in [cluster.path("c1").into(), cluster.agent_dirs(0).1, cluster.agent_dirs(1).1] {
        assert!(directory.exists() && !directory_contains(&directory, PASSWORD), "{}", directory.display());
    }

    let job = list_ids(cluster, "shop/job");
    shop.write("conf/a.conf", "two");
    shop.write("conf/b.conf", "new");
    let started = Instant::now();
    let sent = count_sent_bytes(cluster);
    let plan = shop.apply(&as_anna);
    println!("a changed file runs after {:?}, with one second of monitoring", started.elapsed());
    assert_contains(&plan, &["./conf/a.conf: changed", "./conf/b.conf: added", "unchanged  shop/job"]);
    let sent_again = count_sent_bytes(cluster) - sent;
    assert!(sent > large.len() && sent_again < large.len() / 4, "{sent} bytes, then {sent_again}");
    assert!(!plan.contains("./conf/large"), "{plan}");
    assert_eq!(run_in(cluster, "shop/web.1", "cat /etc/app/a.conf"), "two");
    assert_contains(&shop.apply(&as_anna), &["Nothing changes."]);
    assert_eq!(list_ids(cluster, "shop/job"), job);

    cluster.run_ok(&["rollout", "undo", "shop/web"]);
    assert_eq!(run_in(cluster, "shop/web.1", "cat /etc/app/*.conf"), "one");
    // A change of one setting keeps the files and the stored project.
    cluster.run_ok(&["update", "shop/job", "--env", "A=1", "--yes"]);
    assert_eq!(run_in(cluster, "shop/job.1", "/run.sh"), "ran\n");

    // A mount that has travelled does not silently become an empty directory of a node.
    fs::rename(shop.directory.join("conf"), &moved).unwrap();
    cluster.expect_refusal(
        &format!("apply --yes -f {}", shop.file()),
        "./conf was uploaded with the stack so far",
    );
    fs::rename(&moved, shop.directory.join("conf")).unwrap();
}

fn check_download(shop: &Project<'_>) {
    let cluster = shop.cluster;
    let copy = shop.cluster.path("projects/copy");
    cluster.expect_refusal(&format!("--context anna download blog {copy}"), "deploy");
    let printed = cluster.run_ok(&["--context", "anna", "download", "shop", &copy]);
    assert_contains(
        &printed,
        &["Wrote 7 files", &format!("wharf --context anna apply -p shop -f {copy}/compose.yaml")],
    );
    cluster.expect_refusal(&format!("download shop {copy}"), "exists already");
    let copy = Path::new(&copy);
    assert_eq!(fs::read_to_string(copy.join("conf/link")).unwrap(), "two");
    assert_eq!(fs::metadata(copy.join("conf/private")).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(copy.join("conf/link").is_symlink() && !copy.join("notes").exists());
    assert_contains(&cluster.run_ok(&["audit"]), &["project.read"]);

    shop.apply(&[]);
    let file = copy.join("compose.yaml").display().to_string();
    assert_contains(&cluster.run_ok(&["plan", "-p", "shop", "-f", &file]), &["Nothing changes."]);

    // The printed command sets no variable, because a variable can start a program.
    let text = format!("services: {{web: {{{IDLE}, environment: [SOPS_AGE_KEY_CMD]}}}}");
    shop.write("other.yaml", &text.replace("deploy: {", "deploy: {replicas: 0, "));
    let file = shop.directory.join("other.yaml").display().to_string();
    let mut apply = cluster.client_command(&["apply", "--yes", "-p", "other", "-f", &file]);
    crate::encrypted_files::run(apply.env("SOPS_AGE_KEY_CMD", "./program"));
    let printed = cluster.run_ok(&["download", "other", &cluster.path("projects/other")]);
    let arguments = printed.lines().find_map(|line| line.trim_start().strip_prefix("wharf apply "));
    let arguments = arguments.unwrap_or_else(|| panic!("{printed}"));
    assert_contains(&cluster.run_line(&format!("plan {arguments}")), &["Nothing changes."]);
    cluster.run_line("down --yes other");
}

/// A writable directory keeps its data, whatever the project has there later. Its node maps the users of
/// containers.
fn check_data(blog: &Project<'_>) {
    let cluster = blog.cluster;
    blog.write("data/seed", "seed");
    blog.declare(&[("db", "user: nobody, volumes: ['./data:/data', './files:/files']")]);
    // The task waits until the project is gone, as if it were on another machine.
    cluster.run_ok(&["node", "cordon", "a1"]);
    cluster.run_ok(&["node", "cordon", "a2"]);
    let plan = cluster.run_ok(&["apply", "--yes", "--detach", "-f", &blog.file()]);
    assert_contains(
        &plan,
        &["./data (seed) is in volume blog_dir.data", "./files is in volume blog_dir.files"],
    );
    fs::remove_dir_all(blog.directory.join("data")).unwrap();
    cluster.run_ok(&["node", "activate", "a2"]);
    cluster.wait_for_running("blog/db", 1, 60);
    assert_eq!(
        run_in(cluster, "blog/db.1", "cat /data/seed; printf changed >/data/seed; printf row >/files/table"),
        "seed"
    );

    cluster.run_ok(&["node", "activate", "a1"]);
    assert_contains(&blog.apply(&[]), &["Nothing changes."]);
    cluster.run_ok(&["restart", "blog/db"]);
    let script = "cat /data/seed /files/table; touch /files/more";
    assert_eq!(run_in(cluster, "blog/db.1", script), "changedrow");
    cluster.run_ok(&["down", "blog", "--yes"]);
    // Files also arrive in a directory that was empty at first.
    blog.write("files/page", "page");
    blog.apply(&[]);
    assert_eq!(run_in(cluster, "blog/db.1", &format!("{script}; cat /files/page")), "changedrowpage");

    let chosen =
        |from| format!("volumes: [{{type: bind, source: ./files, target: /files, x-wharf-from: {from}}}]");
    blog.declare(&[("db", &chosen("project"))]);
    assert_contains(&blog.apply(&[]), &["./files (page) is uploaded"]);
    assert_contains(&run_in(cluster, "blog/db.1", "touch /files/new 2>&1; true"), &["Read-only"]);

    // A path of a node stays one, as in stacks from earlier versions. That also holds for another service.
    cluster.run_ok(&["node", "cordon", "a2"]);
    blog.declare(&[("old", &chosen("node").replace("./files", "./old"))]);
    blog.apply(&[]);
    run_in(cluster, "blog/old.1", "printf row >/files/table");
    blog.declare(&[("old", "volumes: ['./old:/files']")]);
    assert_contains(&blog.apply(&[]), &["Nothing changes."]);
    blog.declare(&[("new", "volumes: ['./old:/files']")]);
    blog.apply(&[]);
    run_in(cluster, "blog/new.1", "printf s >>/files/table");
    assert_eq!(fs::read_to_string(blog.directory.join("old/table")).unwrap(), "rows");
}
