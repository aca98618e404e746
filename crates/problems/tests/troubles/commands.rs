//! Commands in remedies and reasons, as a reader with another context gets them.

use wharf_problems::{describe_proxy_failure, list_named_commands};
use wharf_proto::{
    remedies::{RemedyKind, format_sentence},
    v1::{Problem, Remedy},
};
use wharf_units::CommandLine;

const DRILL: Option<&str> = Some("drill");

fn format_reason(kind: &str, reason: &str) -> String {
    let problem = Problem {
        id: format!("{kind}:shop/db"),
        kind: kind.to_owned(),
        stack: "shop".to_owned(),
        ..Problem::default()
    };
    format_sentence(reason, &list_named_commands(&problem), DRILL)
}

#[test]
fn the_output_of_a_program_gets_no_context() {
    let output = "shop/db.1 on a1: the wharf gate is shut; try wharf volume ls or wharf apply";
    for kind in ["slow-start", "service-failing", "service-waiting", "job-failed", "a-later-kind"] {
        assert_eq!(format_reason(kind, output), output);
    }
    assert_eq!(
        format_reason("update-stopped", "the wharf gate is shut; if it can: wharf rollout undo shop/db"),
        "the wharf gate is shut; if it can: wharf --context drill rollout undo shop/db"
    );
    assert_eq!(
        format_reason("no-node", "it is lost (wharf node rm a1; or: wharf volume rm data)"),
        "it is lost (wharf --context drill node rm a1; or: wharf --context drill volume rm data)"
    );
}

#[test]
fn a_remedy_has_exactly_its_words_and_only_one_for_a_client_gets_the_context() {
    let label = Remedy::new("Try:", &CommandLine::wharf(["node", "label", "a1", "zone=wharf eu;touch x"]));
    assert_eq!(label.format_command(DRILL), "wharf --context drill node label a1 'zone=wharf eu;touch x'");
    let doctor = Remedy::of_kind(RemedyKind::OnMachine, "Try:", &CommandLine::wharf(["doctor", "--local"]));
    assert_eq!(doctor.format_command(DRILL), "wharf doctor --local");
}

#[test]
fn the_remedies_of_a_released_controller_get_the_context_too() {
    for (command, expected) in [
        ("wharf node rm 'wharf a'", "wharf --context drill node rm 'wharf a'"),
        ("wharf doctor --local", "wharf doctor --local"),
        ("wharf-agent reset", "wharf-agent reset"),
        ("df -h; dmesg | tail", "df -h; dmesg | tail"),
    ] {
        let remedy = Remedy { command: command.to_owned(), ..Remedy::default() };
        assert_eq!(remedy.format_command(DRILL), expected);
    }
}

#[test]
fn a_reason_loses_whole_escape_sequences() {
    let problem = describe_proxy_failure("a1", "\x1b[1;31mFATAL\x1b[0m no \u{202e}database");
    assert_eq!(problem.reason, "FATAL no database");
}
