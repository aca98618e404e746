//! Small files that would need gigabytes or minutes if some copy were not charged to the budget.

use wharf_compose::convert;

use crate::common::{Files, load_all, load_project};

/// Returns `count` lines or items, each made from its number.
fn repeat(count: usize, format: impl Fn(usize) -> String) -> String {
    (0..count).map(format).collect()
}

/// Loads a Compose file next to these other files, and checks that it is refused with the text `expected`.
#[track_caller]
fn expect_refusal(compose: &str, env: &str, other: &str, expected: &str) {
    let files = Files::new([("compose.yaml", compose), (".env", env), ("other", other)]);
    let Err(error) = load_all(&files, &["compose.yaml"]) else { panic!("the project is accepted") };
    assert!(error.contains(expected), "{error:.2000}");
}

#[test]
fn copies_of_a_variable_are_counted() {
    let env = format!("A={}\n", "x".repeat(100_000));
    let services =
        |settings: &str| format!("services:\n{}", repeat(200, |n| format!("  s{n}: {settings}\n")));
    let files = |section: &str| {
        let entries = repeat(200, |n| format!("  f{n}: {{environment: A}}\n"));
        format!("services: {{a: {{image: a}}}}\n{section}:\n{entries}")
    };
    for compose in [
        services("{image: a, environment: [A]}"),
        services("{build: {context: ., args: [A]}}"),
        services("{image: a, post_start: [{command: a, environment: [A]}]}"),
        files("configs"),
        files("secrets"),
    ] {
        expect_refusal(&compose, &env, "", "too large after replacing variables");
    }
}

#[test]
fn copies_of_all_variables_are_counted() {
    let env = repeat(4, |n| format!("V{n}={}\n", "x".repeat(1_000_000)));
    let compose = format!("services: {{a: {{image: a, env_file: [{}]}}}}", "other, ".repeat(500));
    expect_refusal(&compose, &env, "A=1\n", "the project ");
}

#[test]
fn copies_of_a_directory_are_counted() {
    let compose = format!("include: [{{path: other, project_directory: {}}}]", "d".repeat(100_000));
    for settings in ["{build: .}", "{build: {dockerfile: a}}", "{image: a, volumes: ['./a:/a']}"] {
        let other = format!("services:\n{}", repeat(200, |n| format!("  s{n}: {settings}\n")));
        expect_refusal(&compose, "", &other, "too large after making its paths absolute");
    }
}

#[test]
fn comments_are_counted() {
    let compose = format!("services: {{a: {{image: a, env_file: [{}]}}}}", "other, ".repeat(30));
    let comment = format!("#{}\n", " ".repeat(4_000_000));
    expect_refusal(&compose, "", &comment, "the files of the project are too large together");
}

#[test]
fn merges_are_counted() {
    let compose = repeat(10_000, |n| format!("---\nservices: {{a: {{image: a, dns_search: [d{n}]}}}}\n"));
    expect_refusal(&compose, "", "", "too large after merging");
}

#[test]
fn inherited_mounts_are_counted() {
    let mounts = repeat(1000, |n| format!("/m{n}:/m{n}, "));
    let heirs = repeat(1000, |n| format!("  s{n}: {{image: a, volumes_from: [a]}}\n"));
    let compose = format!("services:\n  a: {{image: a, volumes: [{mounts}]}}\n{heirs}");
    expect_refusal(&compose, "", "", "too large after resolving volumes_from");
}

#[test]
fn the_contents_of_files_are_limited_together() {
    let configs = repeat(300, |n| format!("  c{n}: {{file: same}}\n"));
    let project = load_project(&format!("services: {{a: {{image: a}}}}\nconfigs:\n{configs}"));
    let mut spec = convert::to_stack_spec(&project).unwrap();
    let added = convert::add_file_contents(&project, &mut spec, &|_, _| Ok(vec![0; 1 << 20]));
    assert!(added.unwrap_err().to_string().contains("more than 256 MiB together"));
}
