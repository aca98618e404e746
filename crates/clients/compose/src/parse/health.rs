//! Parses `healthcheck`.

use wharf_model::HealthTest;

use super::field::Field;
use crate::model::Healthcheck;
use crate::report::Report;

/// Parses a health check.
pub(super) fn parse_health_check(field: &Field<'_>, report: &mut Report) -> Option<Healthcheck> {
    let object = field.parse_object(report)?;
    let mut check = Healthcheck {
        test: object.parse("test", report, parse_test).unwrap_or_default(),
        interval: object.field("interval").and_then(|field| field.parse_duration(report)),
        timeout: object.field("timeout").and_then(|field| field.parse_duration(report)),
        retries: object.field("retries").and_then(|field| field.parse_count(report)),
        start_period: object.field("start_period").and_then(|field| field.parse_duration(report)),
        start_interval: object.field("start_interval").and_then(|field| field.parse_duration(report)),
    };
    if let Some(disable) = object.field("disable")
        && disable.parse_boolean(report)?
    {
        check.test = HealthTest::Disabled;
    }
    Some(check)
}

/// Parses `test`: a line for a shell, or a list that starts with `NONE`, `CMD` or `CMD-SHELL`.
fn parse_test(field: &Field<'_>, report: &mut Report) -> Option<HealthTest> {
    if !field.is_list() {
        return field.parse_non_empty_text(report).map(|line| match line.as_str() {
            "NONE" => HealthTest::Disabled,
            _ => HealthTest::Shell(line),
        });
    }
    let words = field.parse_texts(report);
    match words.split_first() {
        Some((kind, [])) if kind == "NONE" => Some(HealthTest::Disabled),
        Some((kind, args)) if kind == "CMD" && !args.is_empty() => Some(HealthTest::Exec(args.to_vec())),
        Some((kind, [line])) if kind == "CMD-SHELL" => Some(HealthTest::Shell(line.clone())),
        Some((kind, [line, ..])) if kind == "CMD-SHELL" => {
            // The entries are not quoted, because they may contain a password from a variable.
            let hint = "join them into one entry, or use CMD with a program and its arguments";
            field.warn(
                report,
                "the shell runs only the first entry after CMD-SHELL, and ignores the others",
                hint,
            );
            Some(HealthTest::Shell(line.clone()))
        }
        _ => field.reject_with_hint(
            report,
            "the list must be [NONE], [CMD, program, arguments ...] or [CMD-SHELL, line]",
            "write CMD before the program",
        ),
    }
}
