//! A return brings back the files of each kind of data, and takes shared files from the point's backup.

use std::fs;

use wharf_tests::{Cluster, Options, import_busybox};

/// The film is too large for a copy, so the point shares it.
const STACK: &str = r#"name: tv
services:
  app:
    image: IMAGE
    command: [sh, -c, 'for file in /films/title /path/title /project/title /title; do
      cat /etc/version >>$$file; done; exec sleep 1h']
    stop_signal: SIGKILL
    volumes: ['films:/films', 'ROOT/path:/path', './project:/project', 'ROOT/title:/title']
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
volumes:
  films: {x-wharf-backup: {repository: ROOT/repository, secrets: {password: word}}}
secrets: {word: {file: ./word}}
"#;

#[test]
fn shared_files_and_paths_of_the_node_return() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let root = cluster.path("node");
    fs::create_dir_all(format!("{root}/path")).unwrap();
    fs::create_dir(format!("{root}/repository")).unwrap();
    fs::write(format!("{root}/title"), "").unwrap();
    cluster.write_file("word", "word");
    let apply = |tag: &str| {
        let stack = STACK.replace("ROOT", &root).replace("IMAGE", &import_busybox(&cluster, tag));
        cluster.run_line(&format!("apply --yes -f {}", cluster.write_file("stack.yaml", &stack)))
    };
    let run = |script: &str| cluster.run_ok(&["exec", "tv/app", "sh", "-ec", script]);
    let read_titles = || run("cat /films/title /path/title /project/title /title | xargs");
    let hash_films = || run("cd /films; cat *.mp4 | md5sum; stat -c '%u %a %Y' *.mp4");

    apply("1");
    run(r"cd /films; yes | head -c 70000000 >a.mp4; echo short >$(printf '[\377]*.mp4')");
    let old = hash_films();
    apply("2");
    assert_eq!(read_titles().trim(), "1 2 1 2 1 2 1 2");
    run("cd /films; for film in *.mp4; do echo converted >>$film; done; chown -R 9 .");
    let converted = hash_films();

    cluster.run_line("rollout undo tv --with-data --yes");
    assert_eq!(read_titles().trim(), "1 1 1 1 1 1 1 1");
    assert_eq!(hash_films(), old);
    cluster.run_line("rollout undo tv --with-data --yes");
    assert_eq!(read_titles().trim(), "1 2 2 1 2 2 1 2 2 1 2 2");
    assert_eq!(hash_films(), converted);
}
