//! Signals of Linux by name or number.

/// Names of the signals without `SIG`, ordered by their numbers on x86-64 and ARM, from 1 on.
pub const SIGNAL_NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE",
    "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ",
    "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];
/// First real-time signal for programs. glibc uses 32 and 33 itself.
const RTMIN: i32 = 34;
/// Highest number of a signal, which is `RTMAX`.
pub const MAX_SIGNAL: i32 = 64;

/// Error for an invalid signal name or number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown signal {0:?}; write a name such as SIGTERM, or a number from 1 to 64")]
pub struct UnknownSignal(String);

/// Returns the number of a signal such as `SIGTERM`, `term`, `15`, `SIGRTMIN+3` or `RTMAX-1`.
pub fn parse_signal(text: &str) -> Result<i32, UnknownSignal> {
    let number = match text.parse() {
        Ok(number) => (1..=MAX_SIGNAL).contains(&number).then_some(number),
        Err(_) => find_number(&text.to_ascii_uppercase()),
    };
    number.ok_or_else(|| UnknownSignal(text.chars().take(40).collect()))
}

fn find_number(name: &str) -> Option<i32> {
    let name = name.strip_prefix("SIG").unwrap_or(name);
    // Parses what follows `RTMIN` or `RTMAX`: nothing, or the sign and a number, as in `+3`.
    let parse_offset = |rest: &str, sign| match rest {
        "" => Some(0),
        _ => rest.strip_prefix(sign)?.parse().ok().filter(|offset| (0..=MAX_SIGNAL - RTMIN).contains(offset)),
    };
    if let Some(rest) = name.strip_prefix("RTMIN") {
        Some(RTMIN + parse_offset(rest, '+')?)
    } else if let Some(rest) = name.strip_prefix("RTMAX") {
        Some(MAX_SIGNAL - parse_offset(rest, '-')?)
    } else {
        (1..).zip(SIGNAL_NAMES).find(|(_, known)| *known == name).map(|(number, _)| number)
    }
}

/// Returns the name of a signal, such as `SIGTERM` or `SIGRTMIN+3`, or `signal N` if it has no name.
#[must_use]
pub fn signal_name(signal: i32) -> String {
    match (1..).zip(SIGNAL_NAMES).find(|(number, _)| *number == signal) {
        Some((_, name)) => format!("SIG{name}"),
        None if (RTMIN..=MAX_SIGNAL).contains(&signal) => format!("SIGRTMIN+{}", signal - RTMIN),
        None => format!("signal {signal}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        let names = [("SIGKILL", 9), ("term", 15), ("sigusr1", 10), ("SYS", 31), ("15", 15), ("64", 64)];
        let real_time = [("RTMIN", 34), ("SIGRTMIN+3", 37), ("rtmax-1", 63), ("RTMAX", 64)];
        for (text, number) in names.into_iter().chain(real_time) {
            assert_eq!(parse_signal(text), Ok(number), "{text}");
            assert_eq!(parse_signal(&signal_name(number)), Ok(number));
        }
        assert_eq!(signal_name(32), "signal 32");
    }

    #[test]
    fn invalid_signals_are_rejected() {
        let real_time =
            ["RTMIN-3", "RTMIN+-3", "RTMAX+1", "RTMIN+31", "RTMAX-31", "RTMAX--2147483648", "RTMINé"];
        for text in ["", "SIG", "0", "65", "-9", "SIGFOO"].into_iter().chain(real_time) {
            assert!(parse_signal(text).is_err(), "{text}");
        }
    }
}
