//! Tests that awkward text in Compose files and in the output of programs stays text: it controls no
//! terminal, begins no line, and runs no command when advice is pasted.

use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};
use wharf_units::{CommandLine, text::quote_word};

/// Every awkward text consists of these parts, in an order that the seed decides.
const PARTS: [&str; 12] = [
    "it's",
    "\"",
    "two  spaces",
    ";touch marker;",
    "$(touch marker)",
    "`touch marker`",
    "\nFORGED",
    "\r",
    "\x1b[31m",
    "\x1b[2J",
    "\u{202e}",
    "東京",
];

/// The fields of a service that take a text, with `TEXT` in its place.
const FIELDS: &str = r#"[
    {"image": "TEXT"}, {"command": "TEXT"}, {"entrypoint": ["TEXT"]}, {"user": "TEXT"}, {"group_add": ["TEXT"]},
    {"working_dir": "/TEXT"}, {"hostname": "TEXT"}, {"domainname": "TEXT"}, {"container_name": "TEXT"},
    {"environment": {"TEXT": "{{ TEXT }}"}}, {"env_file": "TEXT"}, {"labels": {"TEXT": "TEXT"}},
    {"annotations": {"a": "TEXT"}}, {"volumes": [{"type": "bind", "source": "/TEXT", "target": "/TEXT"}]},
    {"tmpfs": ["/TEXT"]}, {"devices": ["/dev/TEXT"]}, {"extra_hosts": {"TEXT": "127.0.0.1"}},
    {"dns_search": ["TEXT"]}, {"dns_opt": ["TEXT"]}, {"networks": {"default": {"aliases": ["TEXT"]}}},
    {"sysctls": {"TEXT": "TEXT"}}, {"cap_add": ["TEXT"]}, {"security_opt": ["TEXT"]}, {"runtime": "TEXT"},
    {"platform": "TEXT"}, {"stop_signal": "TEXT"}, {"profiles": ["TEXT"]}, {"depends_on": ["TEXT"]},
    {"secrets": ["TEXT"]}, {"healthcheck": {"test": "TEXT"}}, {"logging": {"options": {"tag": "TEXT"}}},
    {"x-wharf-route": "TEXT"}, {"deploy": {"x-wharf-parameters": ["TEXT"]}}, {"TEXT": "TEXT"},
    {"deploy": {"placement": {"constraints": ["node.labels.zone == TEXT"]}}},
    {"deploy": {"placement": {"preferences": [{"spread": "node.labels.TEXT"}]}}}
]"#;

/// Value of a label that no node has.
const ZONE: &str = "it's  東京\u{202e};touch marker";

/// Commands that print the texts of the stack.
const READERS: [&str; 15] = [
    "status",
    "status -o wide",
    "get tasks --all",
    "get tasks --all -o wide",
    "get services -o wide",
    "events",
    "describe odd",
    "describe odd/idle",
    "describe odd/failing",
    "describe odd/sick",
    "describe odd/lost",
    "describe odd/unplaced",
    "describe job odd/job",
    "rollout history odd/",
    "diff odd/idle",
];

fn create_random() -> fastrand::Rng {
    let seed = std::env::var("WHARF_NEW_SEED").map_or(1, |seed| seed.parse().expect("the seed is a number"));
    println!("WHARF_NEW_SEED={seed}");
    fastrand::Rng::with_seed(seed)
}

fn create_text(random: &mut fastrand::Rng) -> String {
    let mut parts = PARTS;
    random.shuffle(&mut parts);
    parts.concat()
}

/// Pastes a line into a shell whose `wharf` prints its arguments, and returns them.
fn paste(shell: &str, line: &str) -> Vec<String> {
    let directory = tempfile::tempdir().expect("a directory can be created");
    let script = format!("wharf() {{ printf '%s\\0' \"$@\"; }}\n{line}");
    let mut command = Command::new(shell);
    let output = command
        .args(["-c", &script])
        .current_dir(&directory)
        .stdin(Stdio::null())
        .output()
        .expect("the shell can be run");
    assert!(!directory.path().join("marker").exists(), "another command has run: {line}");
    String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(str::to_owned).collect()
}

#[track_caller]
fn assert_harmless(place: &str, text: &str) {
    let found = text.chars().find(|c| (c.is_control() && *c != '\n') || *c == '\u{202e}');
    assert_eq!(found, None, "{place}: {text:?}");
    assert!(!text.lines().any(|line| line.starts_with("FORGED")), "{place} has a forged line:\n{text}");
}

/// Returns each command of the client in a text, up to the end of its line.
fn find_advice(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| {
        let starts = line.match_indices("wharf ").map(|(start, _)| start);
        starts
            .filter(move |start| *start == 0 || line[..*start].ends_with([' ', '(']))
            .map(move |start| &line[start..])
    })
}

/// Runs the client, which may fail. Checks all that it prints, and returns that.
fn run_checked(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.run(args);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("the output is UTF-8");
    assert_harmless(&format!("{args:?}"), &text);
    for advice in find_advice(&text) {
        paste("bash", advice);
    }
    text
}

/// Writes a Compose file in which each `TEXT` is `text`. JSON is also YAML.
fn write_stack(cluster: &Cluster, services: &Value, text: &str) -> String {
    let quoted = json!(text.replace('$', "$$")).to_string();
    let file = json!({"name": "odd", "services": services}).to_string();
    cluster.write_file("odd.yaml", &file.replace("TEXT", &quoted[1..quoted.len() - 1]))
}

fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_timeouts() });
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

#[test]
fn a_shell_reads_exactly_the_words_of_a_command() {
    let mut random = create_random();
    let mut words = Vec::from_iter((0..20).map(|_| create_text(&mut random)));
    words.extend(
        PARTS.into_iter().chain(["", "*", "~", "#", "{a,b}", "-%s\\n\t!", "\x011"]).map(str::to_owned),
    );
    let line = CommandLine::wharf(&words).format(Some("my drill"));
    assert_harmless("the command", &line);
    for shell in ["bash", "dash"] {
        let pasted = paste(shell, &line);
        assert_eq!(pasted[..2], ["--context", "my drill"]);
        assert_eq!(pasted[2..], words, "{shell}");
    }
    assert_eq!(paste("bash", &format!("wharf {}", quote_word("a\tb\n\n"))), ["a\tb\n\n"]);
}

#[test]
fn plans_and_errors_show_the_text_of_each_field() {
    let mut random = create_random();
    let (cluster, image) = start_cluster();
    let idle = json!({"image": image, "init": true, "command": ["sleep", "1h"]});
    cluster.run_ok(&["apply", "--yes", "-f", &write_stack(&cluster, &json!({"app": idle}), "")]);
    for field in serde_json::from_str::<Vec<Value>>(FIELDS).unwrap() {
        let mut service = idle.clone();
        service.as_object_mut().unwrap().extend(field.as_object().unwrap().clone());
        // Many fields refuse control characters, so that only the second text reaches their plan.
        for text in [create_text(&mut random), "a;touch${IFS}marker;'東京".to_owned()] {
            run_checked(&cluster, &["plan", "-f", &write_stack(&cluster, &json!({"app": service}), &text)]);
        }
    }
    let text = create_text(&mut random);
    for command in ["logs", "describe", "get", "scale", "download", "status", "restart", "--timeout"] {
        run_checked(&cluster, &[command, &text]);
    }
}

#[test]
fn failures_show_values_and_output_as_text() {
    let text = create_text(&mut create_random());
    let (cluster, image) = start_cluster();
    let print = r#"printf '\033[35mFATAL\033[0m no database\n%s' "$$0"; exit 1"#;
    let services = json!({
        "idle": {
            "image": image, "init": true, "command": ["sh", "-c", "touch \"/$$0\"; sleep 1h", "TEXT"],
            "environment": {"A": "TEXT"}, "labels": {"a": "TEXT"}, "deploy": {"labels": {"a": "TEXT"}},
        },
        "failing": {"image": image, "restart": "always", "command": ["sh", "-c", print, "TEXT"]},
        "sick": {
            "image": image, "init": true, "command": ["sleep", "1h"],
            "healthcheck": {"test": ["CMD", "sh", "-c", print, "TEXT"], "interval": "1s", "retries": 1},
        },
        "lost": {"image": image, "restart": "no", "command": ["true"], "working_dir": "/bin/sh/TEXT"},
        "job": {"image": image, "command": ["true"], "deploy": {"x-wharf-parameters": ["FILE"]}},
        "unplaced": {
            "image": image, "deploy": {"placement": {"constraints": [format!("node.labels.zone == {ZONE}")]}},
        },
    });
    let file = write_stack(&cluster, &services, &text);
    let applied = run_checked(&cluster, &["--timeout", "15s", "apply", "--yes", "-f", &file]);
    let label = find_advice(&applied).find(|advice| advice.starts_with("wharf node label")).expect(&applied);
    assert_eq!(paste("dash", label), ["node", "label", "a1", &format!("zone={ZONE}")]);

    let read = |line: &str| run_checked(&cluster, &Vec::from_iter(line.split(' ')));
    wait_until("the output is quoted", 90, || read("status"), |status| status.contains("FATAL no database"));
    let names =
        wait_until("the file exists", 60, || read("diff odd/idle -o name"), |names| names.contains("東京"));
    let name = names.lines().find(|name| name.contains("東京")).unwrap();
    assert_eq!(paste("bash", &format!("wharf {name}")), [format!("/{text}")]);
    for line in ["status", "get tasks odd/unplaced"] {
        wait_until(
            "the constraint is shown",
            60,
            || read(line),
            |shown| shown.contains(r"東京\u{202e};touch"),
        );
    }
    run_checked(&cluster, &["job", "start", "odd/job", &format!("FILE={text}")]);
    for line in READERS {
        read(line);
    }

    let events = read("events -n 1000");
    assert!(events.contains(r"東京\u{202e};touch"), "the constraint has changed:\n{events}");
    assert!(applied.contains(r"東京\u{202e};touch"), "the constraint has changed:\n{applied}");
    assert!(read("describe odd/idle").contains(r"\u{1b}[31m"), "a value has lost its colour");

    let logs = cluster.run_ok(&["logs", "--all", "odd/failing"]);
    assert!(logs.contains("\x1b[35mFATAL\x1b[0m no database"), "{logs:?}");
    wait_until("the start has failed", 60, || cluster.read_log("a1"), |log| log.contains(r"\nFORGED"));
    for member in ["a1", "c1", "registry"] {
        assert_harmless(member, &cluster.read_log(member));
    }
}

#[test]
fn pasted_advice_names_the_chosen_context() {
    const OUTPUT: &str = "the wharf gate is shut; see: wharf restart odd/sick";
    let (mut cluster, image) = start_cluster();
    let context = cluster.path("drill.json");
    cluster.run_ok(&["user", "add", "drill", "--role", "admin", "--context-file", &context]);
    cluster.run_ok(&["context", "add", &context, "--name", "drill"]);
    // In a narrow terminal, a command must still be one line.
    let read = |cluster: &Cluster, line: &str| {
        let args = Vec::from_iter(["--context", "drill"].into_iter().chain(line.split(' ')));
        let output = cluster.client_command(&args).env("COLUMNS", "60").output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let assert_advised = |text: &str, words: &[&str]| {
        let expected = [&["--context", "drill"], words].concat();
        assert!(find_advice(text).any(|advice| paste("dash", advice) == expected), "{words:?}:\n{text}");
    };

    let services = json!({
        "once": {"image": image, "init": true, "restart": "no", "command": ["sleep", "1h"]},
        "job": {"image": image, "command": ["true"], "deploy": {"x-wharf-parameters": ["FILE"]}},
        "sick": {
            "image": image, "init": true, "command": ["sleep", "1h"],
            "healthcheck": {"test": format!("echo '{OUTPUT}'; exit 1"), "interval": "1s", "retries": 1},
        },
    });
    let applied =
        read(&cluster, &format!("apply --yes --detach -f {}", write_stack(&cluster, &services, "")));
    assert_advised(&applied, &["get", "tasks", "--stack", "odd", "-w"]);
    assert_advised(&read(&cluster, "job start odd/job"), &["job", "start", "odd/job", "FILE=VALUE"]);

    let failing = json!({"name": "odd", "services": {"app": {"image": image, "restart": "always", "command": ["false"]}}});
    let file = cluster.write_file("it's.yaml", &failing.to_string());
    let failed = read(&cluster, &format!("apply --yes -p staging -f {file}"));
    assert_advised(&failed, &["apply", "-p", "staging", "-f", &file]);
    cluster.run_line("down staging --yes --detach");

    let outside = json!({
        "name": "outside",
        "services": {"app": {"image": image}},
        "networks": {"default": {"external": true, "name": "meeting"}},
    });
    let file = cluster.write_file("outside.yaml", &outside.to_string());
    assert_advised(&read(&cluster, &format!("apply --yes -f {file}")), &["network", "create", "meeting"]);

    let read_status = || run_checked(&cluster, &["--context", "drill", "status"]);
    let status = wait_until("the output is quoted", 90, read_status, |text| text.contains("gate is shut"));
    assert!(status.contains(OUTPUT), "the output of a program has changed:\n{status}");

    cluster.wait_for_running("odd/once", 1, 60);
    cluster.kill_agent(0);
    let declare_down = || cluster.run(&["node", "down", "--yes", "a1"]).status.success();
    wait_until("the node is declared down", 60, declare_down, |is_done| *is_done);
    for line in ["get tasks --all odd/once", "describe task odd/once.1"] {
        let text = wait_until("the task waits", 60, || read(&cluster, line), |text| text.contains("anyway:"));
        assert_advised(&text, &["restart", "odd/once.1"]);
    }
}

#[test]
fn the_advice_about_data_has_its_exact_path_and_ends_the_trouble() {
    let text = create_text(&mut create_random());
    let (cluster, image) = start_cluster();
    let (path, other) = (cluster.path(&text), cluster.path("other"));
    let apply = |source: &str, volume: &str| {
        let volumes =
            json!([{"type": "bind", "source": source, "target": "/TEXT"}, format!("{volume}:/rows")]);
        let command = ["sh", "-c", "touch \"/$$0/row\" /rows/row; sleep 1h", "TEXT"];
        let db = json!({"image": image, "init": true, "restart": "always", "command": command, "volumes": volumes});
        let file = write_stack(&cluster, &json!({"db": db}), &text);
        let mut stack: Value = serde_json::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        stack["volumes"] = json!({volume: {}});
        fs::write(&file, stack.to_string()).unwrap();
        run_checked(&cluster, &["apply", "--yes", "-f", &file])
    };
    let wait_for_row =
        || wait_until("the task writes", 60, || Path::new(&path).join("row").exists(), |is| *is);
    let wait_for_advice = |reader: &[&str], words: &[&str]| {
        let is_advised = |text: &String| find_advice(text).any(|advice| paste("bash", advice) == words);
        wait_until(
            &format!("{reader:?} advises {words:?}"),
            60,
            || run_checked(&cluster, reader),
            is_advised,
        );
    };
    for directory in [&path, &other] {
        fs::create_dir(directory).unwrap();
    }
    apply(&cluster.path("TEXT"), "first");
    wait_for_row();
    // A node looks at the paths of a running task only every few seconds, but always at its end.
    cluster.run_ok(&["restart", "odd/db"]);

    fs::rename(&path, cluster.path("away")).unwrap();
    cluster.run_ok(&["restart", "odd/db", "--detach"]);
    let accept = ["volume", "use", path.as_str(), "--node", "a1"];
    wait_for_advice(&["status"], &accept);
    wait_for_advice(&["get", "tasks", "odd/db"], &accept);
    run_checked(&cluster, &["status", "-o", "name"]);
    run_checked(&cluster, &accept);
    wait_for_row();
    cluster.wait_for_running("odd/db", 1, 60);

    let applied = apply(&other, "second");
    assert!(applied.contains("stays behind") && applied.contains(r"\u{202e}"), "{applied}");
    let id = format!("left-behind:{path}");
    wait_for_advice(&["status"], &["volume", "dismiss", &id]);
    run_checked(&cluster, &["volume", "dismiss", &id]);
    wait_for_advice(&["status"], &["volume", "rm", "odd_first"]);
    cluster.run_line("volume rm odd_first --yes");
    wait_until(
        "the notices end",
        60,
        || run_checked(&cluster, &["status"]),
        |text| !text.contains("notice:"),
    );
    run_checked(&cluster, &["events"]);
    for member in ["a1", "c1"] {
        assert_harmless(member, &cluster.read_log(member));
    }
}
