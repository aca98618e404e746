//! Completion in shells, and colours on a terminal.

use crate::support::{Cluster, command, node, service};
use nix::pty::openpty;
use std::{
    fs::File,
    io::Read,
    path::Path,
    process::{Command, Stdio},
};

/// Shells, each with a script that prints its completions for the line in `LINE`. Bash and zsh complete only
/// on a terminal, so their scripts pass the line and take the result as the shell would.
const SHELLS: [(&str, &str); 3] = [
    (
        "bash",
        r#"eval "$(wharf completion bash)"; COMP_LINE=$LINE COMP_POINT=${#LINE} _wharf; printf '%s\n' "${COMPREPLY[@]}""#,
    ),
    (
        "zsh",
        r#"compdef() {}; _files() {}; compadd() { print -l -- ${(P)@[-1]} }; eval "$(wharf completion zsh)"
        words=("${(@s: :)LINE}"); CURRENT=$#words; _wharf"#,
    ),
    ("fish", "wharf completion fish | source; complete -C $LINE | cut -f1"),
];

/// Returns the completions of a shell for a line.
fn complete(cluster: &Cluster, (shell, script): (&str, &str), line: &str) -> Vec<String> {
    let program = Path::new(env!("CARGO_BIN_EXE_wharf"));
    let directory = cluster.directory.path();
    let output = Command::new(shell)
        .args(["-c", script])
        .env_clear()
        .env("LINE", line)
        .env("HOME", directory)
        .env("WHARF_CONFIG_DIR", directory)
        .env("PATH", format!("{}:/usr/bin:/bin", program.parent().unwrap().display()))
        .output()
        .expect("install bash, zsh and fish");
    let out = String::from_utf8(output.stdout).unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && err.is_empty(), "{err}");
    out.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[test]
fn shells_complete_commands_options_and_names() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![
        service("shop/web", 1, 1),
        service("shop/db", 1, 1),
        node("a1", "ready"),
    ]);
    for shell in SHELLS {
        // Bash splits words at equals signs, and only replaces the last part.
        let after_option = if shell.0 == "bash" { "a1" } else { "--node=a1" };
        for (line, expected) in [
            ("wharf roll", &["rollout"][..]),
            ("wharf logs --ta", &["--tail"]),
            ("wharf scale shop/", &["shop/db", "shop/web"]),
            ("wharf node drain ", &["a1"]),
            ("wharf context use t", &["test"]),
            ("wharf get tasks --node=a", &[after_option]),
            ("wharf scale nothing", &[]),
        ] {
            assert_eq!(complete(&cluster, shell, line), expected, "{}: {line}", shell.0);
        }
    }
}

/// Runs `wharf get nodes` on a terminal and returns the output. An empty `no_color` has no effect.
fn list_nodes_on_terminal(cluster: &Cluster, no_color: &str) -> String {
    let pair = openpty(None, None).unwrap();
    let mut command = command(cluster.directory.path(), &["get", "nodes"]);
    command.env("TERM", "xterm").env("NO_COLOR", no_color);
    command.stdout(Stdio::from(pair.slave)).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    // The command holds the other end of the terminal, which must be closed as well.
    drop(command);
    let mut shown = Vec::new();
    // Reading from a closed terminal ends with an error.
    let _ = File::from(pair.master).read_to_end(&mut shown);
    assert!(child.wait().unwrap().success());
    String::from_utf8(shown).unwrap()
}

#[test]
fn colours_are_used_on_terminals_without_no_color() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![node("a1", "ready")]);
    let coloured = list_nodes_on_terminal(&cluster, "");
    assert!(coloured.contains("ready") && coloured.contains('\u{1b}'), "{coloured:?}");
    let plain = list_nodes_on_terminal(&cluster, "1");
    assert!(plain.contains("ready") && !plain.contains('\u{1b}'), "{plain:?}");
    assert!(!cluster.run(&["get", "nodes"]).expect_success().contains('\u{1b}'));
}

#[test]
fn a_closed_output_for_errors_keeps_the_exit_code() {
    let directory = tempfile::tempdir().unwrap();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut wharf = crate::support::command(directory.path(), &["get", "nodes", "--context", "missing"]);
    assert_eq!(wharf.stderr(writer).status().unwrap().code(), Some(4));
}
