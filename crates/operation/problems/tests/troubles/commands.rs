//! Commands in remedies and reasons, as a reader with another context gets them.

use wharf_problems::describe_proxy_failure;
use wharf_proto::{remedies::RemedyKind, v1::Remedy};
use wharf_units::CommandLine;

const DRILL: Option<&str> = Some("drill");

#[test]
fn a_remedy_has_exactly_its_words_and_only_one_for_a_client_gets_the_context() {
    let label = Remedy::new("Try:", &CommandLine::wharf(["node", "label", "a1", "zone=wharf eu;touch x"]));
    assert_eq!(label.format_command(DRILL), "wharf --context drill node label a1 'zone=wharf eu;touch x'");
    let doctor = Remedy::of_kind(RemedyKind::OnMachine, "Try:", &CommandLine::wharf(["doctor", "--local"]));
    assert_eq!(doctor.format_command(DRILL), "wharf doctor --local");
}

#[test]
fn a_reason_loses_whole_escape_sequences() {
    let problem = describe_proxy_failure("a1", "\x1b[1;31mFATAL\x1b[0m no \u{202e}database");
    assert_eq!(problem.reason, "FATAL no database");
}
