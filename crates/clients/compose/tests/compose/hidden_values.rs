//! No error or warning shows the value of a variable.

use crate::common::{Files, load_all};

/// Values that parsers split, quote with escapes, or cut. Each word of them has [`SECRET`].
const VALUES: &[&str] =
    &["qzxwvk", "qzxw:Qzx7 qzx/qzxé=qzx!", "qzx\"qzx\\qzx\tqzx", "80:qzx-qzx/QZX", "db://qzxw:Qzx7@qzxv"];
const SECRET: &str = "qzx";

/// Settings of a service, in which `PW` is wrong or gets a warning.
const SETTINGS: &[&str] = &[
    r#"ports: ["${PW}"]"#,
    r#"ports: ["127.0.0.1:${PW}:80"]"#,
    r#"ports: [{target: "${PW}"}]"#,
    r#"expose: ["$PW"]"#,
    r#"restart: "${PW:-no}""#,
    r#"init: "${PW}""#,
    r#"mem_limit: "${PW}""#,
    r#"stop_signal: "${PW}""#,
    r#"stop_grace_period: "1s${PW}""#,
    r#"dns: ["${PW}"]"#,
    r#"extra_hosts: ["db=${PW}"]"#,
    r#"depends_on: ["${PW}"]"#,
    r#"networks: ["${PW}"]"#,
    r#"network_mode: "${PW}""#,
    r#"secrets: ["${PW}"]"#,
    r#"configs: [{source: "${PW}"}]"#,
    r#"volumes: ["${PW}:/data"]"#,
    r#"env_file: "${PW}""#,
    r#"deploy: {x-wharf-schedule: {cron: "${PW} * * * *"}}"#,
    r#"healthcheck: "${PW}""#,
    r#"deploy: {replicas: "${PW}"}"#,
    r#"deploy: {placement: {constraints: ["${PW}"]}}"#,
];

fn list_diagnostics(setting: &str, value: &str) -> String {
    let compose = format!("services:\n  web:\n    image: web\n    {setting}\n");
    let files = Files::new([("compose.yaml", &compose), (".env", &format!("PW='{value}'\n"))]);
    match load_all(&files, &["compose.yaml"]) {
        Ok(loaded) => Vec::from_iter(loaded.warnings.iter().map(ToString::to_string)).join("\n"),
        Err(errors) => errors,
    }
}

#[test]
fn no_part_of_a_value_is_shown() {
    let long = ["qzxw7".repeat(20), "qzxw7".repeat(200)];
    let mut faults = Vec::new();
    for setting in SETTINGS {
        assert!(list_diagnostics(setting, VALUES[0]).contains("compose.yaml:4:"), "{setting} is accepted");
        for value in VALUES.iter().copied().chain(long.iter().map(String::as_str)) {
            let diagnostics = list_diagnostics(setting, value);
            if diagnostics.to_lowercase().contains(SECRET) {
                faults.push(diagnostics);
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn the_rest_of_a_password_after_a_dollar_sign_is_not_shown() {
    let compose = "services: {web: {image: web}}";
    let files = Files::new([("compose.yaml", compose), (".env", "PW=a$qzxwvk\nURL=${HOST}/a\n")]);
    let warnings = format!("{:?}", load_all(&files, &["compose.yaml"]).unwrap().warnings);
    assert!(!warnings.contains(SECRET) && warnings.contains("single quotes"), "{warnings}");
    assert!(warnings.contains("HOST: the variable is not set"), "{warnings}");
}

#[test]
fn an_invalid_line_of_an_env_file_is_not_shown() {
    for text in ["PW qzxwvk!\n", "KEY=first\n+qzxw/vk==\n"] {
        let files = Files::new([("compose.yaml", "services: {web: {image: web}}"), (".env", text)]);
        let Err(errors) = load_all(&files, &["compose.yaml"]) else { panic!("{text} is accepted") };
        assert!(errors.contains("valid variable name") && !errors.contains(SECRET), "{errors}");
    }
}

#[test]
fn a_message_names_the_variable_and_keeps_its_own_words() {
    let ports = list_diagnostics(SETTINGS[0], "web");
    assert!(ports.contains("services.web.ports") && ports.contains("is not shown"), "{ports}");
    assert!(ports.lines().next().unwrap().contains("\"${PW}\""), "{ports}");
    let default = list_diagnostics(r#"ports: ["${PORT:-eighty}"]"#, "unused");
    assert!(default.contains("\"eighty\"") && !default.contains("is not shown"), "{default}");
    let misspelt = list_diagnostics(r#"restart: "${PW}""#, "alwayss");
    assert!(misspelt.contains("always") && !misspelt.contains("alwayss"), "{misspelt}");
}
