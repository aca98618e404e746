//! Files, variables and names that an apply leaves out: which need consent, and which do not.

use crate::{script, session};

/// Runs steps in a new cluster. Returns the refusals.
fn list_refusals(steps: &str) -> Vec<String> {
    let text = format!("node a1\nimage app:1\n{steps}");
    let output = script::parse(&text).and_then(|lines| session::run(&lines));
    let output = output.unwrap_or_else(|fault| panic!("line {}: {}\n{text}", fault.line, fault.message));
    output.lines().filter(|line| line.starts_with("error: ")).map(str::to_owned).collect()
}

/// Checks that the last step, an apply, is refused with this text, and that consent lets it pass.
fn expect_refusal(steps: &str, text: &str) {
    let refusals = list_refusals(&format!("{steps}\napply --accept-loss\napply\n"));
    let is_expected = |refusal: &String| refusal.contains(text) && refusal.contains("--accept-loss");
    assert!(refusals.len() == 1 && refusals.iter().all(is_expected), "{refusals:#?}\n{steps}");
}

fn expect_no_refusal(steps: &str) {
    assert_eq!(list_refusals(&format!("{steps}\n")), [""; 0], "{steps}");
}

/// Returns the step that writes a Compose file, whose service has a volume and these settings.
fn write_project(settings: &str) -> String {
    let service = format!("{{image: 'app:1', restart: always, volumes: ['data:/data'], {settings}}}");
    format!("file compose.yaml\n  services: {{web: {service}}}\n  volumes: {{data: {{}}}}\n")
}

const WRITE_AND_REMOVE: &str = "write shop/web /data 'order 1'\nwait 10s\ndown shop\n";

#[test]
fn a_forgotten_file_takes_no_protection_away() {
    let base = write_project("x-wharf-route: 'shop.test:80', ports: ['8080:80'], command: [serve]");
    let password = "x-wharf-route: {route: 'shop.test:80', password_secret: pw}";
    for (settings, lost) in [
        (password, "the password of a route"),
        ("x-wharf-allow: [203.0.113.7]", "the limit of its ports"),
        ("ports: !reset []", "the limit of its ports"),
        ("read_only: true", "read_only"),
        ("environment: {ADMIN_TOKEN: word}", "the value of ADMIN_TOKEN"),
        ("command: [serve, --requirepass, word]", "an option of its command"),
    ] {
        for pause in ["", WRITE_AND_REMOVE] {
            let steps = format!(
                "{base}file pw.txt\n  word\nfile production.yaml\n  secrets: {{pw: {{file: ./pw.txt}}}}\n  \
                 services:\n    web:\n      {settings}\n\
                 apply -f compose.yaml -f production.yaml\n{pause}apply"
            );
            expect_refusal(&steps, lost);
        }
    }
}

#[test]
fn no_renamed_service_starts_on_a_node_without_its_directory() {
    let declare = |name: &str, disk: &str| {
        let deploy = format!("{{placement: {{constraints: ['node.labels.disk == {disk}']}}}}");
        format!(
            "    {name}: {{image: 'app:1', restart: always, volumes: ['/srv/web:/data'], deploy: {deploy}}}\n"
        )
    };
    let file = "file compose.yaml\n  services:\n";
    let first = format!("label a1 disk=old\nnode a2 disk=new\n{file}{}apply\n", declare("web", "old"));
    let moved = format!("{first}{WRITE_AND_REMOVE}{file}{}apply", declare("site", "new"));
    expect_refusal(&moved, "it starts on a2 with other or empty data");
    // Another service may have its own directory of that name.
    let both = format!("{}{}", declare("web", "old"), declare("twin", "new"));
    expect_no_refusal(&format!("{first}write shop/web /data 'order 1'\nwait 10s\n{file}{both}apply"));
}

#[test]
fn an_edit_may_take_a_protection_away() {
    let (before, after) =
        (write_project("read_only: true, environment: {A: b}"), write_project("init: true"));
    expect_no_refusal(&format!("{before}apply\n{after}apply"));
}

#[test]
fn a_variable_loses_its_value_only_by_choice() {
    for settings in
        ["environment: {A: '${PW}'}", "environment: {A: '${PW:-changeme}'}", "environment: [PW]", "user: $PW"]
    {
        let project = write_project(settings);
        let first = format!("{project}file .env\n  PW=word\napply\n");
        for pause in ["", WRITE_AND_REMOVE] {
            expect_refusal(&format!("{first}{pause}cd clone/shop\n{project}apply"), "no value for PW");
        }
        expect_no_refusal(&format!("{first}edit .env PW=word PW=\napply\nedit .env PW= A=\napply"));
        expect_no_refusal(&format!("{project}apply\napply"));
    }
}

#[test]
fn a_variable_without_an_effect_may_go() {
    let unset = "edit .env PW=word A=b\napply";
    let used = write_project("environment: {A: '${PW:-word}', B: '$$PW'}");
    expect_no_refusal(&format!("{used}file .env\n  PW=word\napply\n{unset}"));
    let tool = "tool: {image: 'app:1', restart: always, profiles: [tools], environment: [A=$PW]}";
    let project = format!("file compose.yaml\n  services: {{web: {{image: 'app:1'}}, {tool}}}\n");
    let steps = format!("{project}file .env\n  PW=word\napply --profile tools\n{unset}");
    expect_no_refusal(&steps);
    // The inactive service still has the value.
    expect_refusal(&format!("{steps}\napply --profile tools"), "no value for PW");
}

#[test]
fn an_optional_env_file_does_not_vanish() {
    let project = write_project("env_file: [{path: app.env, required: false}]");
    let steps = format!("{project}file app.env\n  PW=word\napply\ncd clone/shop\n{project}apply");
    expect_refusal(&steps, "shop/web loses the value of PW");
}

#[test]
fn a_renamed_directory_does_not_start_empty() {
    let project = write_project("init: true");
    let renamed = format!("{project}apply\n{WRITE_AND_REMOVE}cd Store\n{project}");
    expect_refusal(&format!("{renamed}apply"), "if the directory was renamed");
    expect_no_refusal(&format!("{renamed}apply -p shop"));
    expect_no_refusal(&format!("{renamed}apply -p fresh"));
    let running = format!("{project}apply\nwrite shop/web /data 'order 1'\nwait 10s\n");
    expect_no_refusal(&format!("{running}cd staging\n{project}apply"));
}
