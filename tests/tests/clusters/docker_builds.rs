//! Builds images with BuildKit's protocol, which `docker build` and Compose use.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};
use wharf_tests::{Cluster, Docker, Options, import_busybox, wait_until};

/// Creates a directory with these files, and returns its path.
fn create_directory(cluster: &Cluster, name: &str, files: &[(&str, &str)]) -> String {
    let directory = PathBuf::from(cluster.path(name));
    for (path, content) in files {
        let path = directory.join(path);
        fs::create_dir_all(path.parent().expect("the path has a parent"))
            .expect("a directory can be created");
        fs::write(path, content).expect("a file can be written");
    }
    directory.into_os_string().into_string().expect("temporary paths are UTF-8")
}

/// Returns whether a process with exactly this command line runs.
fn is_running(command: &str) -> bool {
    let processes = fs::read_dir("/proc").expect("processes can be listed").flatten();
    let mut arguments =
        processes.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok());
    arguments.any(|arguments| arguments.trim_end_matches('\0').replace('\0', " ") == command)
}

/// Builds with files, a secret and arguments of the client.
fn build_with_docker(cluster: &Cluster, docker: &Docker, name: &str, base: &str) {
    let dockerfile = format!(
        "FROM {base} AS files\nARG WHO\nCOPY . /in\n\
         RUN --mount=type=secret,id=token (ls /in; cat /run/secrets/token; echo \" $WHO\") >/out\n\
         FROM scratch AS result\nCOPY --from=files /out /out\nFROM files\nCMD [\"cat\", \"/out\"]\n"
    );
    let files =
        [("Dockerfile", dockerfile.as_str()), (".dockerignore", "*.log\n"), ("a.log", ""), ("page", "")];
    let context = create_directory(cluster, &format!("{name}-context"), &files);
    let secret = format!("id=token,src={}", cluster.write_file("token", "t0p"));
    let options = ["build", "--progress", "plain", "--secret", &secret, "--build-arg", "WHO=us"];
    let build = |extra: &[&str]| docker.run_ok(&[&options[..], extra, &[context.as_str()]].concat());
    build(&["-t", "app:1"]);
    let expected = "Dockerfile\npage\nt0p us";
    assert_eq!(docker.run_ok(&["run", "--rm", "app:1"]), expected);
    let exported = cluster.path(&format!("{name}-exported"));
    build(&["--target", "result", "--output", &exported]);
    let exported = fs::read_to_string(Path::new(&exported).join("out")).expect("the file was exported");
    assert_eq!(exported.trim_end(), expected);

    let failing = format!("FROM {base}\nRUN echo to the client; exit 7\n");
    let context = create_directory(cluster, &format!("{name}-failing"), &[("Dockerfile", &failing)]);
    let (code, output) = docker.run_err(&["build", "--progress", "plain", &context]);
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("to the client") && output.contains("failed with exit code 7"), "{output}");
}

/// Repeats a build, which transfers only the files that may have changed.
fn rebuild_with_docker(cluster: &Cluster, docker: &Docker, name: &str, base: &str) {
    let dockerfile = format!("FROM {base}\nCOPY d /d\nCMD cat /d/changed /d/fixed /d/same /d/same-link\n");
    let large = "x".repeat(300_000);
    let files = [("Dockerfile", dockerfile.as_str()), ("d/large", large.as_str()), ("d/same", "s")];
    let context = create_directory(cluster, &format!("{name}-rebuilt"), &files);
    let path = |file: &str| Path::new(&context).join("d").join(file);
    fs::hard_link(path("same"), path("same-link")).expect("a link can be created");
    let write_files = |text: &str| {
        fs::write(path("changed"), text).expect("a file can be written");
        // This file keeps its size and its time, as after the unpacking of a reproducible archive.
        fs::write(path("fixed"), text).expect("a file can be written");
        let fixed = fs::File::open(path("fixed")).expect("the file exists");
        fixed.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1000)).expect("the time can be set");
    };
    // Returns the line with the numbers of files, which is missing if all files were transferred.
    let build = |tag: &str, extra: &[&str]| {
        let output = docker
            .run(&[&["build", "--progress", "plain", "-t", tag][..], extra, &[context.as_str()]].concat());
        let progress = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{progress}");
        progress.lines().find_map(|line| Some(line.split_once("files: ")?.1.trim().to_owned()))
    };
    write_files("1");
    assert_eq!(build("again:1", &[]), None);
    assert_eq!(build("again:1", &[]).as_deref(), Some("1 transferred, 4 unchanged"));
    write_files("2");
    assert_eq!(build("again:2", &[]).as_deref(), Some("2 transferred, 3 unchanged"));
    assert_eq!(docker.run_ok(&["run", "--rm", "again:2"]), "22ss");
    assert_eq!(build("again:2", &["--no-cache"]), None);
}

/// Cancels a build, which ends its command.
fn cancel_build(cluster: &Cluster, docker: &Docker, name: &str, base: &str) {
    // The duration is different in each run of the tests, so that `is_running` finds only this command.
    let command = format!("sleep 7{}", std::process::id());
    let dockerfile = format!("FROM {base}\nRUN {command}\n");
    let context = create_directory(cluster, &format!("{name}-cancelled"), &[("Dockerfile", &dockerfile)]);
    let mut building = docker.command(&["build", &context]);
    let mut building =
        building.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("nsenter can be run");
    wait_until("the command of the build runs", 30, || is_running(&command), |runs| *runs);
    let signal = Command::new("kill").args(["-INT", &building.id().to_string()]).status();
    assert!(signal.expect("kill can be run").success());
    assert!(!building.wait().expect("the client ends").success());
    wait_until("the command of the build has ended", 30, || is_running(&command), |runs| !runs);
}

/// Builds the images of a project, one of which is the base of another image.
fn build_with_compose(cluster: &Cluster, docker: &Docker, name: &str, base: &str) {
    let project = "
services:
  tools:
    image: tools:1
    build: {context: ., dockerfile_inline: \"FROM BASE\\nRUN echo tools >/tools\"}
    command: 'true'
  web:
    image: web:1
    build:
      context: .
      dockerfile_inline: \"FROM base\\nCOPY compose.yaml /\\nRUN echo web >>/tools\"
      additional_contexts: {base: 'service:tools'}
    command: cat /tools
";
    let project = project.replace("BASE", base);
    let directory = create_directory(cluster, &format!("{name}-project"), &[("compose.yaml", &project)]);
    let compose = ["compose", "--project-directory", &directory];
    docker.run_ok(&[&compose[..], &["build"]].concat());
    assert_eq!(docker.run_ok(&["run", "--rm", "web:1", "cat", "/tools"]), "tools\nweb");
    docker.run_ok(&[&compose[..], &["up", "--build", "--no-log-prefix"]].concat());
    docker.run_ok(&[&compose[..], &["down", "-t", "1"]].concat());
}

#[test]
fn images_are_built_with_buildkit() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_slow_link() });
    // The cluster's endpoint stores images that it builds in this registry.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let base = import_busybox(&cluster, "1");
    for (name, docker) in [("node", cluster.docker_on_node(0)), ("cluster", cluster.docker())] {
        let docker = docker.with_buildkit();
        build_with_docker(&cluster, &docker, name, &base);
        rebuild_with_docker(&cluster, &docker, name, &base);
        cancel_build(&cluster, &docker, name, &base);
        build_with_compose(&cluster, &docker, name, &base);
    }
}
