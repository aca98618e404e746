//! Sessions of users with `docker` at a node's own endpoint, which works like the endpoint of a local Docker
//! daemon.

use std::{fs, process::Command};
use wharf_tests::{Cluster, Docker, Options, Terminal, import_busybox, wait_for, wait_until};

use crate::refusal_advice::follow;

/// Starts a cluster with one node, and returns the name of an image in its registry.
fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the status of a container as `docker ps` shows it.
fn status(docker: &Docker, name: &str) -> String {
    docker.run_ok(&["ps", "-a", "--filter", &format!("name=^{name}$"), "--format", "{{.Status}}"])
}

#[test]
fn a_container_is_created_used_and_removed() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    // The endpoint reports the version of Docker that it is compatible with.
    assert!(docker.run_ok(&["version", "--format", "{{.Server.Version}}"]).starts_with("28."));
    assert_eq!(docker.run_ok(&["info", "--format", "{{.Name}} {{.OSType}}"]), "a1 linux");

    check_exit_codes(&docker, &image);

    let server = ["httpd", "-f", "-p", "80", "-h", "/etc"];
    let options =
        ["run", "-d", "--name", "web", "-p", "8080:80", "-l", "tier=front", "-e", "COLOUR=red", &image];
    let id = docker.run_ok(&[&options[..], &server].concat());
    assert!(id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    let listed = docker.run_ok(&["ps", "--no-trunc", "--format", "{{.ID}} {{.Names}} {{.Image}} {{.Ports}}"]);
    assert!(listed.starts_with(&format!("{id} web {image} 0.0.0.0:8080->80/tcp")), "{listed}");
    let fetch = |url: &str| {
        let fetched = cluster.agent_host(0).command("curl").args(["-sf", "--max-time", "3", url]).output();
        text(&fetched.expect("curl can be run").stdout)
    };
    wait_until(
        "the published port responds",
        10,
        || fetch("http://127.0.0.1:8080/version"),
        |page| page == "1\n",
    );

    check_processes(&docker, &id);

    let address = docker.run_ok(&["inspect", "-f", "{{.NetworkSettings.IPAddress}}", "web"]);
    let members = "{{range .Containers}}{{.IPv4Address}} {{end}}";
    let members = docker.run_ok(&["network", "inspect", "-f", members, "bridge"]);
    assert!(members.contains(&format!("{address}/")), "{address} in {members}");

    copy_files_and_restart(&cluster, &docker);
    wait_until(
        "the port responds again",
        10,
        || fetch("http://127.0.0.1:8080/version"),
        |page| page == "1\n",
    );

    docker.run_ok(&["rename", "web", "site"]);
    let format = "{{.Id}} {{.Name}} {{.State.Status}} {{.Config.Labels.tier}} {{(index .HostConfig.PortBindings \"80/tcp\" 0).HostPort}}";
    assert_eq!(docker.run_ok(&["inspect", "-f", format, &id[..8]]), format!("{id} /site running front 8080"));
    // `wharf` shows the same container.
    assert!(cluster.run_ok(&["get", "tasks"]).contains("run/site"));
    docker.run_ok(&["pause", "site"]);
    assert!(status(&docker, "site").ends_with("(Paused)"));
    docker.run_ok(&["unpause", "site"]);

    check_refusals(&docker, &image);
    docker.run_ok(&["rm", "-f", "site"]);
    assert_eq!(docker.run_ok(&["ps", "-aq"]), "");
    assert!(docker.run_err(&["inspect", "site"]).1.contains("No such object: site"));
}

fn check_exit_codes(docker: &Docker, image: &str) {
    // The image is pulled, because the node does not have it yet.
    assert_eq!(docker.run_ok(&["run", "--rm", image, "echo", "hello"]), "hello");
    // Docker's exit codes are 127 for a missing program, 126 for a file that is no program, and 125 if the
    // container cannot be created or started.
    let exit_code = |args: &[&str]| docker.run_err(&[&["run", "--rm", image], args].concat()).0;
    assert_eq!(exit_code(&["sh", "-c", "exit 7"]), 7);
    assert_eq!(exit_code(&["no-such-program"]), 127);
    assert_eq!(exit_code(&["/etc/passwd"]), 126);
    assert_eq!(docker.run_ok(&["ps", "-aq"]), "", "--rm removes containers also after a failure");
}

fn check_processes(docker: &Docker, id: &str) {
    assert_eq!(
        docker.run_ok(&["exec", "web", "sh", "-c", "echo $COLOUR $(hostname)"]),
        format!("red {}", &id[..12])
    );
    let exec = [
        "exec",
        "-e",
        "A=1",
        "-u",
        "nobody",
        "-w",
        "/tmp",
        "web",
        "sh",
        "-c",
        "test -f /.dockerenv && echo $A $(id -un) $PWD; exit 3",
    ];
    let failed = docker.run(&exec);
    assert_eq!((failed.status.code(), text(&failed.stdout).trim()), (Some(3), "1 nobody /tmp"));
    assert_eq!(docker.run_err(&["exec", "web", "no-such-program"]).0, 127);
    assert!(docker.run_ok(&["top", "web"]).contains("httpd -f -p 80"));
    let usage = docker.run_ok(&["stats", "--no-stream", "--format", "{{.Name}} {{.PIDs}}", "web"]);
    assert_eq!(usage, "web 1");
}

fn copy_files_and_restart(cluster: &Cluster, docker: &Docker) {
    // Files can be copied while the container runs and after it has stopped, and survive a restart.
    let file = cluster.write_file("note", "written outside\n");
    docker.run_ok(&["cp", &file, "web:/tmp/note"]);
    assert_eq!(docker.run_ok(&["exec", "web", "cat", "/tmp/note"]), "written outside");
    docker.run_ok(&["stop", "-t", "1", "web"]);
    assert!(status(docker, "web").starts_with("Exited ("), "{}", status(docker, "web"));
    let copy = cluster.path("copy");
    docker.run_ok(&["cp", "web:/tmp/note", &copy]);
    assert_eq!(fs::read_to_string(&copy).expect("the file was copied"), "written outside\n");
    // Docker replaces the start of the names in the archive if the target does not exist.
    for (source, file) in [("web:/tmp/.", "note"), ("web:/", "tmp/note")] {
        let directory = cluster.path(&format!("copy-of-{}", file.replace('/', "-")));
        docker.run_ok(&["cp", source, &directory]);
        let copied = fs::read_to_string(format!("{directory}/{file}"));
        assert_eq!(copied.expect("the directory was copied"), "written outside\n", "{source}");
    }
    assert!(docker.run_ok(&["diff", "web"]).contains("A /tmp/note"));
    assert!(docker.run_err(&["exec", "web", "true"]).1.contains("is not running"));
    docker.run_ok(&["start", "web"]);
    assert_eq!(docker.run_ok(&["exec", "web", "cat", "/tmp/note"]), "written outside");
}

/// The container `site` runs, and has the port 8080.
fn check_refusals(docker: &Docker, image: &str) {
    // A port can be used once.
    let (code, error) = docker.run_err(&["run", "--name", "second", "-p", "8080:80", image, "true"]);
    assert!(code == 125 && error.contains("port is already allocated"), "{code} {error}");
    docker.run_ok(&["rm", "second"]);
    // A missing directory is reported before the container is created.
    let mount = ["run", "--mount", "type=bind,src=/missing,dst=/data", image, "true"];
    let (code, error) = docker.run_err(&mount);
    assert!(code == 125 && error.contains("bind source path does not exist: /missing"), "{code} {error}");
    assert!(docker.run_err(&["run", "--name", "site", image, "true"]).1.contains("already in use"));
    assert!(docker.run_err(&["rm", "site"]).1.contains("container is running"));
}

/// Prints whether the log arrives, and whether it comes late enough for docker-py, which drops what follows
/// the headers at once.
const ATTACH_WITH_LOGS: &str = "import docker, time
api, start = docker.from_env().api, time.monotonic()
body = api.post(api.base_url + '/containers/talk/attach?logs=1&stdout=1').content
print(b'third' in body, time.monotonic() - start >= 0.1)
";

#[test]
fn output_and_input_reach_the_container() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    // Pull the image first, because `docker run` would print the progress of the pull to the compared
    // standard error.
    docker.run_ok(&["pull", &image]);
    let script = "echo first; sleep 0.1; echo second >&2; sleep 0.1; printf third";
    let run = docker.run(&["run", "--name", "talk", &image, "sh", "-c", script]);
    assert_eq!((text(&run.stdout), text(&run.stderr)), ("first\nthird".to_owned(), "second\n".to_owned()));
    let logs = docker.run(&["logs", "talk"]);
    assert_eq!((text(&logs.stdout), text(&logs.stderr)), ("first\nthird".to_owned(), "second\n".to_owned()));
    let attach = cluster.write_file("attach.py", ATTACH_WITH_LOGS);
    assert_eq!(docker.run_python(attach.as_ref(), &[]).trim_end(), "True True");
    // The streams have separate pipes, so a late reader can get the end of either one last. Each line begins
    // with its time.
    let read_both = |args: &[&str]| {
        let output = docker.run(args);
        text(&[output.stderr, output.stdout].concat())
    };
    let all = read_both(&["logs", "-t", "talk"]);
    let last = all.lines().max().expect("the log has lines");
    assert_eq!(read_both(&["logs", "-t", "--tail", "1", "talk"]).trim_end(), last);
    let stamped = docker.run_ok(&["logs", "-t", "talk"]);
    assert!(stamped.lines().all(|line| line.starts_with("20") && line.contains("Z ")), "{stamped}");
    let seen = docker.run_ok(&["logs", "-f", "--since", "1h", "talk"]);
    assert!(seen.starts_with("first"), "following ends, because the program has exited: {seen}");

    // Large binary input is forwarded completely, including its end.
    let sent: Vec<u8> =
        (0..3_000_000_u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let file = cluster.path("input");
    fs::write(&file, &sent).expect("a file can be written");
    let mut command = docker.command(&["run", "-i", "--rm", &image, "cat"]);
    let received =
        command.stdin(fs::File::open(&file).expect("the file exists")).output().expect("nsenter can be run");
    assert!(
        received.stdout == sent,
        "received {} bytes of {}: {}",
        received.stdout.len(),
        sent.len(),
        text(&received.stderr)
    );

    // A terminal has the client's size, and the user can detach from it and attach again.
    let mut terminal =
        Terminal::start(docker.command(&["run", "-it", "--name", "shell", &image, "sh"]), 33, 101);
    // The client sets the size shortly after the start.
    wait_for("the terminal has the client's size", 20, || {
        terminal.send_keys(b"stty size\n");
        terminal.screen().contains("33 101").then_some(())
    });
    // Ctrl+P, Ctrl+Q.
    terminal.send_keys(&[0x10, 0x11]);
    assert_eq!(terminal.wait_for_exit(), 0);
    assert!(status(&docker, "shell").starts_with("Up "));
    let mut terminal = Terminal::start(docker.command(&["attach", "shell"]), 30, 90);
    terminal.send_keys(b"echo again-$((40+2))\n");
    terminal.wait_for_text("again-42");
    terminal.send_keys(b"exit 5\n");
    assert_eq!(terminal.wait_for_exit(), 5);
    assert!(status(&docker, "shell").starts_with("Exited (5)"));
}

#[test]
fn networks_and_volumes_connect_containers() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    docker.run_ok(&["network", "create", "back"]);
    docker.run_ok(&["volume", "create", "data"]);
    let networks = docker.run_ok(&["network", "ls", "--format", "{{.Name}}"]);
    for name in ["back", "bridge", "host", "none"] {
        assert!(networks.lines().any(|line| line == name), "{networks}");
    }
    let server = ["httpd", "-f", "-p", "80", "-h", "/data"];
    let options = [
        "run",
        "-d",
        "--name",
        "db",
        "--network",
        "back",
        "--network-alias",
        "store",
        "-v",
        "data:/data",
        &image,
    ];
    docker.run_ok(&[&options[..], &server].concat());
    let usage = "{{range .Containers}}{{.Names}} uses {{.LocalVolumes}}{{end}}";
    assert_eq!(docker.run_ok(&["system", "df", "-v", "--format", usage]), "db uses 1");
    let write =
        ["run", "--rm", "--network", "back", "-v", "data:/data", &image, "sh", "-c", "echo kept >/data/page"];
    docker.run_ok(&write);
    for name in ["db", "store"] {
        let read =
            ["run", "--rm", "--network", "back", &image, "wget", "-qO-", &format!("http://{name}/page")];
        assert_eq!(docker.run_ok(&read), "kept", "{name}");
    }
    let shared =
        ["run", "--rm", "--network", "container:db", &image, "wget", "-qO-", "http://127.0.0.1/page"];
    assert_eq!(docker.run_ok(&shared), "kept");
    // Another container joins the network while it runs.
    docker.run_ok(&["run", "-d", "--name", "late", &image, "sleep", "1000"]);
    docker.run_ok(&["network", "connect", "back", "late"]);
    assert_eq!(docker.run_ok(&["exec", "late", "wget", "-qO-", "http://db/page"]), "kept");
    let members =
        docker.run_ok(&["network", "inspect", "-f", "{{range .Containers}}{{.Name}} {{end}}", "back"]);
    assert!(members.contains("db") && members.contains("late"), "{members}");
    docker.run_ok(&["network", "disconnect", "back", "late"]);
    assert!(!docker.run(&["exec", "late", "wget", "-T", "3", "-qO-", "http://db/page"]).status.success());

    assert!(docker.run_err(&["network", "rm", "back"]).1.contains("back"));
    assert!(docker.run_err(&["volume", "rm", "data"]).1.contains("in use"));
    // Anonymous volumes stay unless the user removes them too.
    docker.run_ok(&["run", "--name", "scratch", "-v", "/scratch", &image, "true"]);
    assert_eq!(docker.run_ok(&["volume", "ls", "-q"]).lines().count(), 2);
    docker.run_ok(&["rm", "-v", "scratch"]);
    docker.run_ok(&["rm", "-f", "db", "late"]);
    docker.run_ok(&["network", "rm", "back"]);
    assert_eq!(docker.run_ok(&["volume", "ls", "-q"]), "data");
    docker.run_ok(&["volume", "rm", "data"]);
    mount_a_directory_read_only(&cluster, &docker, &image);
    prune_a_node(&cluster, &docker, &image);
}

/// Checks that a container cannot write to a file system that is mounted below a read-only directory, whether
/// its program runs or not.
fn mount_a_directory_read_only(cluster: &Cluster, docker: &Docker, image: &str) {
    let directory = cluster.path("media");
    let disk = format!("{directory}/disk");
    fs::create_dir_all(&disk).expect("a directory can be created");
    let mounted = Command::new("mount").args(["-t", "tmpfs", "none", &disk]).status();
    assert!(mounted.expect("mount can be run").success());
    let mount = format!("{directory}:/media:ro");
    let written = docker.run(&["run", "--name", "reader", "-v", &mount, image, "touch", "/media/disk/file"]);
    let copied = docker.run(&["cp", &cluster.write_file("page", ""), "reader:/media/disk"]);
    let files = fs::read_dir(&disk).expect("the directory exists").count();
    let unmounted = Command::new("umount").arg(&disk).status();
    assert!(unmounted.expect("umount can be run").success());
    assert!(text(&written.stderr).contains("Read-only file system"), "{}", text(&written.stderr));
    assert_eq!((copied.status.success(), files), (false, 0), "{}", text(&copied.stderr));
    docker.run_ok(&["rm", "reader"]);
}

/// Checks that the clean-up of a node removes only what its own users have created.
fn prune_a_node(cluster: &Cluster, docker: &Docker, image: &str) {
    let admin = cluster.docker();
    let (_, refused) = admin.run_err(&["pull", image]);
    follow(cluster, &refused, "wharf registry set", &[("HOST:PORT", &cluster.registry_address())]);
    for docker in [docker, &admin] {
        docker.run_ok(&["run", "--rm", "-v", "cache:/cache", image, "true"]);
        docker.run_ok(&["run", "--name", "done", image, "true"]);
    }
    docker.run_ok(&["network", "create", "own"]);
    cluster.run_ok(&["network", "create", "lan", "--driver", "bridge"]);
    cluster.run_ok(&["network", "create", "lab", "--attachable"]);
    let pruned = docker.run_ok(&["system", "prune", "-f", "--volumes"]);
    assert!(["own", "cache"].iter().all(|name| pruned.lines().any(|line| line == *name)), "{pruned}");
    assert_eq!(admin.run_ok(&["ps", "-a", "--format", "{{.Names}}"]), "done");
    assert_eq!(admin.run_ok(&["volume", "ls", "-q"]), "cache");
    for name in ["lan", "lab"] {
        let (_, refused) = docker.run_err(&["network", "rm", name]);
        follow(cluster, &refused, "wharf network rm", &[]);
        admin.run_err(&["network", "inspect", name]);
    }
    let (_, refused) = docker.run_err(&["volume", "rm", "cache"]);
    follow(cluster, &refused, "wharf volume rm", &[]);
    let list_volumes = || admin.run_ok(&["volume", "ls", "-q"]);
    wait_until("the volume is gone", 30, list_volumes, String::is_empty);
    // `wharf network create ingress` would change the cluster's own network, so it must not be advised.
    let (_, refused) = docker.run_err(&["network", "create", "ingress"]);
    assert!(refused.contains("choose another name"), "{refused}");

    // The refusal of a taken name has the id of the container to remove.
    let create = ["create", "--name", "taken", image, "true"];
    for docker in [docker, &admin] {
        docker.run_ok(&create);
        let (_, refused) = docker.run_err(&create);
        let id = refused.split("by container \"").nth(1).and_then(|rest| rest.split('"').next());
        docker.run_ok(&["rm", id.expect(&refused)]);
        docker.run_ok(&create);
        docker.run_ok(&["rm", "taken"]);
    }
}

#[test]
fn images_are_built_saved_and_removed() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    let context = cluster.path("context");
    fs::create_dir(&context).expect("a directory can be created");
    let dockerfile = format!(
        "FROM {image}\nARG PLACE=nowhere\nCOPY greeting /greeting\nRUN echo \"$PLACE\" >>/greeting\nCMD [\"cat\", \"/greeting\"]\n"
    );
    fs::write(format!("{context}/greeting"), "hello\n").expect("a file can be written");
    // The Dockerfile is not in the context, so the client adds it to the archive.
    let file = cluster.write_file("greeter.Dockerfile", &dockerfile);
    let options = ["build", "-f", &file, "-t", "greeter:1", "--build-arg", "PLACE=harbour", &context];
    let built = docker.run_ok(&options);
    assert!(built.contains("Successfully tagged greeter:1"), "{built}");
    assert_eq!(docker.run_ok(&["run", "--rm", "greeter:1"]), "hello\nharbour");
    let failing = format!("FROM {image}\nRUN echo \"the $((40 + 2))nd reason\"; exit 3\n");
    let failing = cluster.write_file("failing.Dockerfile", &failing);
    let (code, output) = docker.run_err(&["build", "-q", "-f", &failing, &context]);
    assert!(code == 3 && output.contains("the 42nd reason"), "{code}: {output}");
    // An archive without files ends with empty blocks. It is Docker's recipe for an empty image.
    let empty = cluster.write_file("empty.tar", &"\0".repeat(10_240));
    assert!(docker.run_ok(&["import", &empty, "empty:1"]).starts_with("sha256:"));

    let id = docker.run_ok(&["images", "-q", "--no-trunc", "greeter:1"]);
    docker.run_ok(&["tag", "greeter:1", "welcome:latest"]);
    assert_eq!(docker.run_ok(&["inspect", "-f", "{{.Id}}", "welcome"]), id);
    assert!(docker.run_ok(&["history", "--no-trunc", "greeter:1"]).contains("CMD"));
    let archive = cluster.path("greeter.tar");
    docker.run_ok(&["save", "-o", &archive, "greeter:1"]);
    docker.run_ok(&["rmi", "greeter:1", "welcome:latest"]);
    assert!(docker.run_err(&["run", "--pull", "never", "greeter:1"]).1.contains("No such image"));
    assert_eq!(docker.run_ok(&["load", "-i", &archive]), "Loaded image: greeter:1");
    assert_eq!(
        docker.run_ok(&["images", "-q", "--no-trunc", "greeter:1"]),
        id,
        "an image has the same id everywhere"
    );

    // An image can be created from a container, and pushed to the cluster's registry, which services use.
    docker.run_ok(&["run", "--name", "changed", "greeter:1", "sh", "-c", "echo more >>/greeting"]);
    let pushed = format!("{}/greeter:2", cluster.registry_address());
    docker.run_ok(&["commit", "-c", "CMD [\"tail\", \"-n1\", \"/greeting\"]", "changed", &pushed]);
    assert_eq!(docker.run_ok(&["run", "--rm", &pushed]), "more", "the node itself can use the image");
    // Users of the node have no rights on the cluster, so they need an account for this.
    let (_, error) = docker.run_err(&["push", &pushed]);
    assert!(error.contains("wharf registry user"), "{error}");
    let password = cluster.run_ok(&["registry", "user", "add", "ci", "--push", "greeter"]);
    docker.run_ok(&["login", "-u", "ci", "-p", password.trim(), &cluster.registry_address()]);
    docker.run_ok(&["push", &pushed]);
    assert_eq!(cluster.run_ok(&["run", "--rm", &pushed]).trim(), "more");
    assert!(docker.run_err(&["rmi", "greeter:1"]).1.contains("is using its referenced image"));
}

#[test]
fn tools_find_links_and_copy_files_for_the_user() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    docker.run_ok(&["run", "-d", "--name", "db", &image, "sleep", "1000"]);
    let options = ["run", "-d", "--name", "app", "--link", "db:sql", "--user", "nobody", &image];
    docker.run_ok(&[&options[..], &["sleep", "1000"]].concat());
    let links = docker.run_ok(&["inspect", "-f", "{{json .HostConfig.Links}}", "app"]);
    assert_eq!(links, "[\"/db:/app/sql\"]");
    let file = cluster.write_file("page", "content");
    docker.run_ok(&["cp", "--archive", &file, "app:/tmp/page"]);
    assert_eq!(docker.run_ok(&["exec", "app", "stat", "-c", "%U", "/tmp/page"]), "nobody");
}

#[test]
fn containers_are_restarted_and_checked_by_their_node() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    let script = "echo start >>/starts; [ $(wc -l </starts) -gt 2 ] && exec sleep 1000; exit 1";
    docker.run_ok(&["run", "-d", "--name", "flaky", "--restart", "on-failure:5", &image, "sh", "-c", script]);
    wait_until(
        "the container has been restarted twice",
        30,
        || docker.run_ok(&["inspect", "-f", "{{.RestartCount}} {{.State.Status}}", "flaky"]),
        |state| state == "2 running",
    );
    // A container that is removed after its exit survives a restart.
    docker.run_ok(&["run", "-d", "--rm", "--name", "brief", &image, "sleep", "1000"]);
    docker.run_ok(&["restart", "-t", "0", "brief"]);
    docker.run_ok(&["exec", "brief", "true"]);
    docker.run_ok(&["stop", "-t", "0", "brief"]);
    wait_until(
        "it is removed",
        20,
        || docker.run_ok(&["ps", "-aq", "--filter", "name=brief"]),
        String::is_empty,
    );
    let options =
        ["run", "-d", "--name", "checked", "--health-cmd", "test -e /tmp/ok", "--health-interval", "1s"];
    docker.run_ok(&[&options[..], &["--health-retries", "1", &image, "sleep", "1000"]].concat());
    let health =
        || docker.run_ok(&["inspect", "-f", "{{.State.Health.Status}} {{.State.Running}}", "checked"]);
    // Docker reports the result of the check, and does not stop the container.
    wait_until("the check has failed", 20, health, |state| state == "unhealthy true");
    docker.run_ok(&["exec", "checked", "touch", "/tmp/ok"]);
    wait_until("the check succeeds", 20, health, |state| state == "healthy true");
    let format = "{{.Action}} {{.Actor.Attributes.name}}";
    let events = || docker.run_ok(&["events", "--since", "10m", "--until", "0s", "--format", format]);
    // `docker` rounds the time of the end down to seconds, so the last events are missing at first.
    let expected = ["create checked", "start checked", "health_status: healthy checked", "die flaky"];
    wait_until("the events are listed", 10, events, |events| {
        expected.iter().all(|event| events.lines().any(|line| line == *event))
    });
}

#[test]
fn containers_can_be_used_without_controllers_and_after_a_restart_of_the_agent() {
    let (mut cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    docker.run_ok(&["network", "create", "back"]);
    docker.run_ok(&[
        "run",
        "-d",
        "--name",
        "web",
        "--network",
        "back",
        &image,
        "sh",
        "-c",
        "echo ready; exec sleep 1000",
    ]);
    docker.run_ok(&["create", "--name", "spare", &image, "sh", "-c", "echo started"]);
    let id = docker.run_ok(&["inspect", "-f", "{{.Id}}", "web"]);
    cluster.kill_controller(0);
    cluster.kill_agent(0);
    cluster.start_agent(0);
    let docker = cluster.docker_on_node(0);
    wait_for("the endpoint responds again", 30, || docker.run(&["version"]).status.success().then_some(()));

    let listed = docker.run_ok(&["ps", "-a", "--no-trunc", "--format", "{{.ID}} {{.Names}} {{.State}}"]);
    assert!(listed.contains(&format!("{id} web running")) && listed.contains("spare created"), "{listed}");
    assert_eq!(docker.run_ok(&["logs", "web"]), "ready");
    assert_eq!(docker.run_ok(&["exec", "web", "cat", "/etc/version"]), "1");
    assert_eq!(docker.run_ok(&["start", "-a", "spare"]), "started");
    docker.run_ok(&["restart", "-t", "0", "web"]);
    docker.run_ok(&["stop", "-t", "0", "web"]);
    assert_eq!(docker.run_ok(&["inspect", "-f", "{{.State.Status}}", "web"]), "exited");
    let (_, refused) = docker.run_err(&["create", &image, "true"]);
    assert!(refused.contains("controller"), "{refused}");

    cluster.start_controller(0);
    let docker = cluster.docker_on_node(0);
    wait_until(
        "the node is connected",
        60,
        || cluster.nodes(),
        |nodes| nodes.iter().all(|node| node.state == "ready"),
    );
    docker.run_ok(&["rm", "web", "spare"]);
    docker.run_ok(&["run", "--rm", &image, "true"]);
}

#[test]
fn the_socket_is_private_and_gives_no_rights_on_the_cluster() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    // The first directory is the agent's run directory.
    let socket = cluster.agent_dirs(0).0.join("docker.sock");
    let mut as_nobody = Command::new("setpriv");
    as_nobody.args(["--reuid=65534", "--regid=65534", "--clear-groups", "curl", "-s", "--unix-socket"]);
    let refused = as_nobody.arg(&socket).arg("http://docker/_ping").output().expect("setpriv can be run");
    assert!(!refused.status.success(), "{}", text(&refused.stdout));
    for args in
        [&["service", "ls"][..], &["node", "ls"], &["secret", "ls"], &["swarm", "join-token", "worker"]]
    {
        assert!(docker.run_err(args).1.contains("not a swarm manager"), "{args:?}");
    }
    // The endpoint of the cluster is only for containers that were created there.
    let mount = "/run/wharf/cluster.sock:/var/run/docker.sock";
    let (_, refused) = docker.run_err(&["run", "-v", mount, &image, "true"]);
    assert!(refused.contains("a node may not use the endpoint of the cluster"), "{refused}");
    let cluster_socket = cluster.agent_dirs(0).0.join("cluster.sock");
    let asked = Command::new("curl")
        .args(["-s", "--unix-socket"])
        .arg(cluster_socket)
        .arg("http://docker/info")
        .output();
    let answer = text(&asked.expect("curl can be run").stdout);
    assert!(answer.contains("this socket is only for containers"), "{answer}");
}
