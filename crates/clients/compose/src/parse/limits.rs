//! Parses limits of the kernel: capabilities, ulimits, sysctls and signals.

use std::collections::BTreeMap;

use wharf_model::Ulimit;
use wharf_units::{MAX_SIGNAL, SIGNAL_NAMES};

use super::field::Field;
use crate::report::Report;
use crate::schema::find_similar;

/// Capabilities of Linux without the prefix `CAP_`, and `ALL`.
const CAPABILITIES: &[&str] = &[
    "ALL",
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "AUDIT_WRITE",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "PERFMON",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_CHROOT",
    "SYS_MODULE",
    "SYS_NICE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];

/// Resource limits of Linux, in lower case without the prefix `RLIMIT_`.
const ULIMITS: &[&str] = &[
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// Parses a list of capabilities. Duplicates and the prefix `CAP_` are removed.
pub(super) fn parse_capabilities(field: &Field<'_>, report: &mut Report) -> Vec<String> {
    let mut capabilities = Vec::new();
    for item in field.parse_items(report) {
        let Some(text) = item.parse_text(report) else { continue };
        let upper = text.to_ascii_uppercase();
        let name = upper.strip_prefix("CAP_").unwrap_or(&upper);
        if !CAPABILITIES.contains(&name) {
            report_unknown(
                &item,
                report,
                "capability",
                &text,
                find_similar(name, CAPABILITIES.iter().copied()),
            );
        } else if !capabilities.iter().any(|known| known == name) {
            capabilities.push(name.to_owned());
        }
    }
    capabilities
}

/// Parses `ulimits`: a number for both values, or `soft` and `hard`. -1 means unlimited.
pub(super) fn parse_ulimits(field: &Field<'_>, report: &mut Report) -> BTreeMap<String, Ulimit> {
    let mut ulimits = BTreeMap::new();
    let Some(object) = field.parse_object(report) else { return ulimits };
    for (name, _, value) in object.entries() {
        if !ULIMITS.contains(&name) {
            report_unknown(&value, report, "ulimit", name, find_similar(name, ULIMITS.iter().copied()));
            continue;
        }
        let ulimit = if value.is_map() {
            parse_soft_and_hard(&value, report)
        } else {
            parse_single_value(&value, report)
        };
        if let Some(ulimit) = ulimit {
            ulimits.insert(name.to_owned(), ulimit);
        }
    }
    ulimits
}

fn parse_single_value(field: &Field<'_>, report: &mut Report) -> Option<Ulimit> {
    let value = field.parse_integer(report, -1..=i64::MAX)?;
    Some(Ulimit { soft: value, hard: value })
}

fn parse_soft_and_hard(field: &Field<'_>, report: &mut Report) -> Option<Ulimit> {
    let object = field.parse_object(report)?;
    let mut get_value = |key: &str| match object.field(key) {
        Some(value) => value.parse_integer(report, -1..=i64::MAX),
        None => field.reject(report, format_args!("the key {key} is missing")),
    };
    let soft = get_value("soft");
    let hard = get_value("hard");
    let ulimit = Ulimit { soft: soft?, hard: hard? };
    // -1 means unlimited, so it is the largest value.
    let comparable = |value: i64| if value == -1 { i64::MAX } else { value };
    if comparable(ulimit.soft) > comparable(ulimit.hard) {
        return field.reject(
            report,
            format_args!("the soft limit {} is above the hard limit {}", ulimit.soft, ulimit.hard),
        );
    }
    Some(ulimit)
}

/// Parses `sysctls`.
pub(super) fn parse_sysctls(field: &Field<'_>, report: &mut Report) -> BTreeMap<String, String> {
    let mut sysctls = BTreeMap::new();
    for (name, value, pos) in field.parse_optional_pairs(report) {
        let is_valid = name.contains('.')
            && !name.starts_with('.')
            && !name.contains("..")
            && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'));
        match value {
            Some(value) if is_valid => {
                sysctls.insert(name, value);
            }
            Some(_) => {
                report.error(pos, format!("{}: {name:?} is not a valid kernel parameter", field.path()));
            }
            None => report.error(pos, format!("{}: {name:?} has no value", field.path())),
        }
    }
    sysctls
}

/// Parses a signal: its name with or without `SIG`, or its number.
pub(super) fn parse_signal(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let text = field.parse_non_empty_text(report)?;
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        if wharf_units::parse_signal(&text).is_ok() {
            return Some(text);
        }
        return field.reject(report, format_args!("{text} is not between 1 and {MAX_SIGNAL}"));
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let full_name = format!("SIG{name}");
    if wharf_units::parse_signal(&full_name).is_ok() {
        return Some(full_name);
    }
    // Of equally similar names, the first in the alphabet is suggested.
    let mut known = SIGNAL_NAMES;
    known.sort_unstable();
    report_unknown(field, report, "signal", &text, find_similar(name, known.into_iter()));
    None
}

fn report_unknown(field: &Field<'_>, report: &mut Report, what: &str, name: &str, near: Option<&str>) {
    let message = format!("unknown {what} {name:?}");
    match near {
        Some(near) => field.error_hint(report, message, format!("did you mean {near:?}?")),
        None => field.error(report, message),
    }
}
