//! Stacks follow repositories on real Git servers, over SSH and HTTP.

use std::{os::unix::fs::symlink, path::Path, process::Command};

use serde_json::Value;
use wharf_tests::{
    Cluster, GitRepository, GitServer, Options, Process, directory_contains, import_busybox, wait_until,
};

/// Returns a project whose service serves the directory `site`, unless `command` replaces that.
fn write_project(image: &str, command: &str, more: &str) -> String {
    format!(
        "name: ignored
services:
  web:
    {image}
    command: [sh, -c, '{command}; exec httpd -f -p 8080 -h /site']
    init: true
    deploy: {{update_config: {{monitor: 2s}}, restart_policy: {{delay: 200ms}}}}
{more}"
    )
}

fn read_source(cluster: &Cluster) -> Value {
    cluster.read_json(&["get", "sources", "shop"])[0].take()
}

/// Waits until the deployment of a commit has ended or waits, checks that state, and returns the deployment.
#[track_caller]
fn expect_result(cluster: &Cluster, commit: &str, state: &str) -> Value {
    let find = |source: &Value| {
        let mut newest = source["stacks"].as_array()?.iter().map(|stack| &stack["deployments"][0]);
        newest
            .find(|found| {
                found["commit"] == commit && found["state"] != "preparing" && found["state"] != "deploying"
            })
            .cloned()
    };
    let source = wait_until(
        &format!("{commit} is {state}"),
        120,
        || read_source(cluster),
        |source| find(source).is_some(),
    );
    let deployment = find(&source).expect("the awaited deployment");
    assert_eq!(deployment["state"], state, "{deployment:#}");
    deployment
}

/// Makes a commit that must not be applied, and removes it again, as a force push does.
#[track_caller]
fn expect_refusal(cluster: &Cluster, repository: &GitRepository, files: &[(&str, &str)], reason: &str) {
    let failed = expect_result(cluster, &repository.commit(files), "failed");
    assert!(
        failed["message"].as_str().expect("a message").contains(reason) && failed["applied"] == 0,
        "{failed:#}"
    );
    repository.git(&["reset", "-q", "--hard", "HEAD^"]);
}

fn read_file(cluster: &Cluster, path: &str) -> String {
    cluster.run_ok(&["exec", "shop/web", "--", "cat", path])
}

/// Starts a stand-in for GitLab's API beside the Git server, and returns it with the options of its source.
fn start_gitlab(cluster: &Cluster, server: &GitServer) -> (Process, String) {
    let mut python = server.host().command("python3");
    python.args(["-B", "-u", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/sources/gitlab.py")]);
    let gitlab = Process::spawn(python, Path::new(&cluster.path("gitlab.log")));
    wait_until("GitLab listens", 60, || gitlab.output(), |output| output.contains("ready"));
    let address = &server.host().address;
    let token = server.token_file();
    (gitlab, format!("--forge gitlab --forge-url http://{address}:8001 --forge-token-file {token}"))
}

/// Checks that the status of a commit is a success, and that no pipeline is left running.
fn check_gitlab(cluster: &Cluster, gitlab: &Process, commit: &str) {
    let read = || {
        let output = gitlab.output();
        output
            .lines()
            .rev()
            .find_map(|line| serde_json::from_str::<Vec<Value>>(line).ok())
            .unwrap_or_default()
    };
    let statuses = wait_until("all statuses have ended", 60, read, |statuses| {
        statuses.iter().any(|status| status["sha"] == commit && status["status"] == "success")
            && statuses.iter().all(|status| status["status"] != "running")
    });
    assert!(statuses.iter().all(|status| status["ref"] == "main"), "{statuses:?}");
    assert!(!gitlab.output().contains("too early"));
    let logs = ["c1", "c2", "c3"].map(|name| cluster.read_log(name)).concat();
    assert!(logs.contains("is blocked") && !logs.contains("Cannot transition"));
}

#[test]
fn a_stack_follows_its_directory_over_ssh_through_failures_and_a_lost_leader() {
    let mut cluster = Cluster::start_with(Options { agents: 1, ..Options::default() });
    let server = GitServer::start(&cluster);
    let image = format!("image: {}", import_busybox(&cluster, "1"));
    let shop = server.create("shop");
    let library = server.create("library");
    // The submodule has another commit than its newest, and a relative address.
    let pinned = library.commit(&[("logo.txt", "logo")]);
    library.commit(&[("logo.txt", "later")]);
    std::fs::create_dir_all(shop.0.join("apps/shop/site/library")).unwrap();
    shop.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{pinned},apps/shop/site/library")]);
    let mounts = "    volumes: ['./site:/site:ro', '../shared/motd:/etc/motd:ro', 'data:/data']\nvolumes: {data: {}}\n";
    let file = "apps/shop/compose.yaml";
    let page = "apps/shop/site/index.html";
    let first = shop.commit(&[
        (file, &write_project(&image, "true", mounts)),
        (page, "one"),
        ("apps/shared/motd", "hello"),
        (".gitmodules", "[submodule \"library\"]\npath = apps/shop/site/library\nurl = ../library\n"),
    ]);

    let (gitlab, forge) = start_gitlab(&cluster, &server);
    let url = server.ssh_url("shop");
    let added =
        cluster.run_line(&format!("source add shop {url} --directory apps/shop --interval 2s {forge}"));
    let is_refused = |source: &Value| source["error"].as_str().unwrap().contains("refuses the deploy key");
    wait_until("the key is refused", 60, || read_source(&cluster), is_refused);
    server.authorize(
        added.lines().find(|line| line.starts_with("ssh-ed25519 ")).expect("a deploy key is printed"),
    );
    assert_eq!(expect_result(&cluster, &first, "deployed")["author"], "Ann");
    assert_eq!(
        cluster.run_line("exec shop/web -- cat /site/index.html /site/library/logo.txt /etc/motd"),
        "onelogohello"
    );
    cluster.run_ok(&["exec", "shop/web", "--", "sh", "-c", "echo kept > /data/file"]);

    // A commit for another part of the repository neither restarts the task, nor undoes a change by hand.
    let task = cluster.running_tasks("shop/web").remove(0).id;
    cluster.run_line("scale shop/web=2 --detach");
    expect_result(&cluster, &shop.commit(&[("apps/blog/compose.yaml", "invalid")]), "unchanged");
    cluster.wait_for_output("get sources", &["web: deploy.replicas"]);
    assert!(cluster.run_line("source deploy shop").contains("deployed"));
    assert_eq!(cluster.wait_for_running("shop/web", 1, 60).remove(0).id, task);

    // The whole commit is rolled back, with its files.
    let broken = shop.commit(&[(file, &write_project(&image, "exit 7", mounts)), (page, "two")]);
    let failed = expect_result(&cluster, &broken, "rolled-back");
    assert!(failed["message"].as_str().unwrap().contains("exit code 7"), "{failed:#}");
    // The tasks follow later, so another attempt of the broken version may still count as running.
    wait_until("the earlier version runs", 60, || cluster.service("shop/web"), |web| web.up_to_date == 1);
    cluster.wait_for_running("shop/web", 1, 60);
    assert_eq!(read_file(&cluster, "/site/index.html"), "one");

    // A force push replaces that commit, and the leader is lost while it deploys the new one.
    shop.git(&["reset", "-q", "--hard", &first]);
    let leader = cluster.leader();
    let forced = shop.commit(&[(page, "three")]);
    let has_begun = |source: &Value| source["stacks"][0]["deployments"][0]["commit"] == forced.as_str();
    wait_until("the deployment begins", 60, || read_source(&cluster), has_begun);
    cluster.kill_controller(leader);
    expect_result(&cluster, &forced, "deployed");
    assert_eq!(cluster.run_line("exec shop/web -- cat /site/index.html /data/file"), "threekept\n");
    check_gitlab(&cluster, &gitlab, &forced);
    let events = cluster.run_line("events");
    for commit in [&broken, &forced] {
        let described = format!("commit {} by Ann", &commit[..7]);
        let is_start = |line: &&str| line.contains(" deploying ") && line.contains(&described);
        assert_eq!(events.lines().filter(is_start).count(), 1, "{events}");
        cluster.wait_for_output("audit", &[&described]);
    }
    assert!(cluster.run_line("rollout history shop/web").contains(&format!("{} by Ann", &forced[..7])));

    // The new leader insists on the server's key.
    assert_eq!(read_source(&cluster)["host_keys"].as_array().unwrap().len(), 1);
    let other_key = read_source(&cluster)["deploy_key"].as_str().unwrap().to_owned();
    let (_, error) = cluster.run_err(&["source", "set", "shop", "--host-key", &other_key]);
    assert!(error.contains("another key than before"), "{error}");
    assert!(cluster.run_line("source set shop --forget-host-keys").contains("unchanged"));
    cluster.run_line("source rm shop");
    assert_eq!(cluster.running_tasks("shop/web").len(), 1);
    assert!((1..=3).all(|number| !directory_contains(
        Path::new(&cluster.path(&format!("c{number}"))),
        "OPENSSH PRIVATE KEY"
    )));
}

/// Lines of a service with a route, and with variables of its source.
const ROUTED: &str =
    "    labels: {wharf.route: 'http://shop.test:8080'}\n    environment: [GREETING, HOME, RUST_BACKTRACE]\n";

/// Cluster on which the user bob has deployed the repository `shop` over HTTP.
struct HttpSource {
    shop: GitRepository,
    server: GitServer,
    cluster: Cluster,
    /// Image on which the project's build is based.
    base: String,
    /// Commit that is deployed.
    first: String,
}

fn deploy_over_http() -> HttpSource {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let server = GitServer::start(&cluster);
    let base = import_busybox(&cluster, "1");
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    let context = cluster.path("bob.json");
    cluster.run_ok(&[
        "user",
        "add",
        "bob",
        "--context-file",
        &context,
        "--role",
        "deploy:shop",
        "--role",
        "deploy:shop-preview-*",
    ]);
    cluster.run_ok(&["context", "add", &context, "--name", "bob"]);
    let shop = server.create("shop");
    let project = write_project("build: .", "true", ROUTED);
    // Both submodules need the token. SSH does not know the deploy key, and has no permit.
    let pinned = server.create("library").commit(&[("logo.txt", "logo")]);
    let mut modules = String::new();
    let with_user = server.http_url("library").replace("://", "://ann@");
    for (name, url) in [("a", "git@10.88.0.61:cgi-bin/git/library"), ("b", with_user.as_str())] {
        std::fs::create_dir(shop.0.join(name)).expect("create a directory");
        shop.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{pinned},{name}")]);
        modules += &format!("[submodule \"{name}\"]\npath = {name}\nurl = {url}\n");
    }
    let first = shop.commit(&[
        (".gitmodules", &modules),
        ("compose.yaml", &project),
        ("Dockerfile", &format!("FROM {base}\nCOPY index.html /site/\n")),
        ("index.html", "one"),
    ]);

    let add = format!(
        "--context bob source add shop {} --interval 1s --var GREETING=hello --detach",
        server.http_url("shop")
    );
    cluster.expect_refusal(&add, "connect:10.88.0.61");
    cluster.run_line("permit add shop connect:10.88.0.61:8000 host:shop.test");
    cluster.run_line("permit add shop-preview-* host:*.shop.test");
    cluster.run_line(&add);
    cluster.expect_refusal("source deploy shop", "needs a valid token");
    cluster.run_line(&format!("--context bob source set shop --token-file {} --detach", server.token_file()));
    expect_result(&cluster, &first, "deployed");
    assert_eq!(cluster.wait_for_route(0, "http://shop.test/", &[]), "one");
    HttpSource { shop, server, cluster, base, first }
}

/// Checks that neither the files nor the log of the controller have the server's token.
fn check_token_is_hidden(cluster: &Cluster, server: &GitServer) {
    let token = std::fs::read_to_string(server.token_file()).expect("read the token");
    assert!(
        !directory_contains(Path::new(&cluster.path("c1")), token.trim())
            && !cluster.read_log("c1").contains(token.trim())
    );
}

#[test]
fn a_source_over_http_builds_and_previews_within_the_rights_of_its_user() {
    let source = deploy_over_http();
    let HttpSource { shop, server, cluster, .. } = &source;
    let environment = cluster.run_line("exec shop/web -- env");
    assert!(
        environment.contains("GREETING=hello") && !environment.contains("RUST_BACKTRACE"),
        "{environment}"
    );
    shop.git(&["update-ref", "refs/pull/1/head", "HEAD"]);
    let last_good = shop.commit(&[("README.md", "The image does not have this file.")]);
    expect_result(cluster, &last_good, "unchanged");

    // While no branch changes, the server sends no other references.
    let packets = || std::fs::read_to_string(cluster.path("git/packets.log")).unwrap();
    let has_quiet_looks = |packets: &String| {
        let since_full_look = packets.rsplit_once("refs/pull/1/head").unwrap_or_default().1;
        since_full_look.matches("ref-prefix refs/heads/\n").count() >= 3
    };
    wait_until("three looks ask only for branches", 60, packets, has_quiet_looks);

    // A branch gets a stack and a host name, which go away with it.
    cluster.run_line("--context bob source set shop --branch main --previews feature/* --var PREVIEW_RUST_BACKTRACE=draft --detach");
    shop.git(&["checkout", "-q", "-b", "draft"]);
    // The files name a repository and a network of the main stack, and a secret whose full name is too long.
    let secret = "k".repeat(50);
    let more = format!(
        "    image: shop/web
    volumes: ['data:/data']
    secrets: [{secret}]
    networks: [main]
{ROUTED}volumes: {{data: {{}}}}
secrets: {{{secret}: {{content: a}}}}
networks: {{main: {{external: true, name: shop_default}}}}
"
    );
    let with = |more: &str| write_project("build: .", "true", more);
    let draft = shop.commit(&[("index.html", "draft"), ("compose.yaml", &with(&more))]);
    let intrusion = shop.commit(&[(
        "compose.yaml",
        &with("    volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']\n"),
    )]);
    shop.git(&["branch", "feature/socket"]);
    shop.git(&["reset", "-q", "--hard", &draft]);
    shop.git(&["branch", "feature/x"]);
    shop.git(&["checkout", "-q", "main"]);
    expect_result(cluster, &draft, "deployed");
    assert_eq!(cluster.wait_for_route(0, "http://preview-feature-x.shop.test/", &[]), "draft");
    assert_eq!(cluster.wait_for_route(0, "http://shop.test/", &[]), "one");
    let environment = cluster.run_line("exec shop-preview-feature-x/web -- env");
    assert!(environment.contains("RUST_BACKTRACE=draft") && !environment.contains("hello"), "{environment}");
    let networks = cluster.run_line("network ls");
    assert!(networks.contains("shop-preview-feature-x_shop_default"), "{networks}");
    let refused = expect_result(cluster, &intrusion, "failed");
    assert!(refused["message"].as_str().unwrap().contains("through Docker's socket"), "{refused:#}");
    shop.git(&["branch", "-D", "feature/x", "feature/socket"]);
    wait_until(
        "the preview is removed",
        60,
        || cluster.run_line("get stacks -o name"),
        |stacks| !stacks.contains("preview"),
    );

    let shown = cluster.run_line("source show shop");
    let list_volumes = || cluster.run_line("volume ls");
    assert!(shown.contains("deleted 7d after") && shown.contains("shop-preview-feature-x"), "{shown}");
    assert!(list_volumes().contains("shop-preview-feature-x_data"));
    cluster.run_line("--context bob source set shop --keep-preview-data 1s --detach");
    wait_until("its data is deleted", 120, list_volumes, |volumes| !volumes.contains("preview"));
    expect_result(cluster, &last_good, "unchanged");

    // The source loses its rights with its user, and another address does not get the token.
    cluster.run_line("user rm bob");
    let advice = "of bob, who lacks the role deploy:shop; to give it your rights: wharf source set shop";
    cluster.expect_refusal("source deploy shop", advice);
    cluster.run_line("source set shop");
    cluster.expect_refusal(
        &format!("source set shop --url {}/", server.http_url("shop")),
        "needs a valid token",
    );
    check_token_is_hidden(cluster, server);
}

#[test]
fn invalid_commits_do_not_change_the_stack() {
    let source = deploy_over_http();
    let HttpSource { shop, cluster, base, .. } = &source;
    let last_good = shop.commit(&[("README.md", "The image does not have this file.")]);
    expect_result(cluster, &last_good, "unchanged");
    let task = cluster.running_tasks("shop/web").remove(0).id;
    let outside = cluster.write_file("outside.env", "GREETING=outside\n");
    let with = |more: &str| write_project("build: .", "true", more);
    expect_refusal(cluster, shop, &[("compose.yaml", "services: {}\n")], "services");
    expect_refusal(cluster, shop, &[("compose.yaml", &with("    privileged: true\n"))], "privileged");
    let important = with("").replace("deploy: {", "deploy: {placement: {x-wharf-priority: 1}, ");
    expect_refusal(cluster, shop, &[("compose.yaml", &important)], "high-priority:1");
    expect_refusal(
        cluster,
        shop,
        &[("compose.yaml", &with(&format!("    env_file: {outside}\n")))],
        "not part of the project",
    );
    symlink(&outside, shop.0.join("link")).unwrap();
    expect_refusal(
        cluster,
        shop,
        &[("compose.yaml", &with("    env_file: link\n"))],
        "not part of the project",
    );
    symlink(&outside, shop.0.join(".dockerignore")).unwrap();
    expect_refusal(cluster, shop, &[], "not part of the project");
    let variables = format!("A={}\nB={}\n", "x".repeat(1000), "${A}".repeat(1000));
    let repeat = |line: &str| String::from_iter((0..1000).map(|n| line.replace('#', &n.to_string())));
    let huge = with(&format!("    environment:\n{}", repeat("      V#: ${B}\n")));
    expect_refusal(cluster, shop, &[("compose.yaml", &huge), (".env", &variables)], "too large");
    let arguments = String::from_iter(variables.lines().map(|line| format!("ARG {line}\n")));
    let huge = format!("{arguments}{}FROM {base}\n", repeat("ARG V#=${B}\n"));
    expect_refusal(cluster, shop, &[("Dockerfile", &huge)], "Dockerfile is too large");
    let pointer = "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 9\n";
    expect_refusal(cluster, shop, &[("index.html", pointer)], "index.html is stored in Git LFS");
    expect_refusal(
        cluster,
        shop,
        &[("Dockerfile", &format!("FROM {base}\nRUN echo no compiler | tr a-z A-Z; exit 1\n"))],
        "NO COMPILER",
    );
    // The look that finds the last force push gives the source a new version. A `source set` at that moment
    // is refused.
    expect_result(cluster, &last_good, "unchanged");
    assert_eq!(cluster.running_tasks("shop/web").remove(0).id, task);
}

#[test]
fn a_short_base_image_is_taken_from_the_registry_of_the_cluster() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let server = GitServer::start(&cluster);
    import_busybox(&cluster, "1");
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    // No server listens there.
    cluster.run_line("registry set 127.0.0.1:1 --default");
    let shop = server.create("shop");
    let project = write_project("build: .", "mkdir /site", "");
    let first = shop.commit(&[("compose.yaml", &project), ("Dockerfile", "FROM busybox:1\n")]);
    let (url, token) = (server.http_url("shop"), server.token_file());
    cluster.run_line(&format!("source add shop {url} --token-file {token} --interval 1s --detach"));
    expect_result(&cluster, &first, "deployed");
}

#[test]
fn a_tag_waits_for_approval() {
    let source = deploy_over_http();
    let HttpSource { shop, cluster, first, .. } = &source;
    cluster.run_line("--context bob source set shop --tags ^1 --needs-approval --detach");
    let release = shop.commit(&[("index.html", "two")]);
    shop.git(&["tag", "-a", "-m", "Release", "v1.0.0"]);
    expect_result(cluster, &release, "waiting");
    let shown = cluster.run_line("source show shop");
    // Two builds of the same minute have the same date.
    assert!(shown.contains("image: another build of") || shown.contains(" -> build of 2"), "{shown}");
    assert_eq!(read_file(cluster, "/site/index.html"), "one");
    assert!(cluster.run_line("source approve shop --dry-run --yes").contains("image: "));
    cluster.expect_refusal(&format!("source approve shop --yes --commit {first}"), "nothing was approved");
    cluster.run_line(&format!("source approve shop --yes --commit {release}"));
    assert_eq!(read_file(cluster, "/site/index.html"), "two");
}

#[test]
fn a_repository_over_https_needs_the_authority_of_its_server() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let server = GitServer::start(&cluster);
    server.create("library").commit(&[("logo.txt", "logo")]);
    let address = &server.host().address;
    let certificate = cluster.path("git.pem");
    let key = cluster.path("git.key");
    let options = format!(
        "req -x509 -nodes -days 2 -subj /CN=git -newkey ec -pkeyopt ec_paramgen_curve:P-256 -addext subjectAltName=IP:{address} \
         -out {certificate} -keyout {key}"
    );
    assert!(
        Command::new("openssl").args(options.split(' ')).output().expect("openssl runs").status.success()
    );
    let mut python = server.host().command("python3");
    python.args(["-B", "-u", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/sources/tls_proxy.py")]);
    python.args([address, &certificate, &key]);
    let proxy = Process::spawn(python, Path::new(&cluster.path("tls_proxy.log")));
    wait_until("the proxy listens", 60, || proxy.output(), |output| output.contains("ready"));
    let url = format!("https://{address}:8443/cgi-bin/git/library");
    let token = server.token_file();
    cluster.run_line(&format!("source add library {url} --token-file {token} --detach"));
    let show = || cluster.run_line("source show library");
    wait_until("the certificate is refused", 60, show, |shown| shown.contains("is not trusted"));
    cluster.expect_refusal(&format!("source set library --ca-file {token}"), "no certificate");
    cluster.run_line(&format!("source set library --ca-file {certificate} --detach"));
    wait_until("the commit is downloaded", 60, show, |shown| shown.contains("has no Compose file"));
    cluster.run_line("source rm library");
    check_token_is_hidden(&cluster, &server);
}

#[test]
fn a_removed_stack_runs_no_commit() {
    let source = deploy_over_http();
    let cluster = &source.cluster;
    expect_result(cluster, &source.first, "deployed");
    cluster.run_line("rm stack shop --yes");
    cluster.wait_for_output("get sources", &["removed"]);
    assert!(read_source(cluster)["stacks"][0]["running"].is_null());
}
