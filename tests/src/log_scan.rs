//! Finds panics and errors in the output of Wharf's programs. A program survives the panic of a background
//! task, so a test notices that only if it needs the task.

/// Text in the first line of each panic of a Rust program.
const PANIC: &str = " panicked at ";
/// Starts of the lines with which the servers exit after an error.
const FATAL_STARTS: [&str; 2] = ["Error: ", "wharf-registry: "];

/// Returns each panic in a program's output, with its message.
pub(crate) fn find_panics(output: &str) -> Vec<String> {
    let messages = output.lines().skip(1).chain([""]);
    let panics = output.lines().zip(messages).filter(|(line, _)| line.contains(PANIC));
    panics.map(|(line, message)| format!("{line} {message}")).collect()
}

/// Returns the errors in a server's log that contain none of the `allowed` texts.
pub(crate) fn find_errors(log: &str, allowed: &[String]) -> Vec<String> {
    let errors = log.lines().filter(|line| is_error(line));
    errors.filter(|line| !allowed.iter().any(|text| line.contains(text))).map(str::to_owned).collect()
}

fn is_error(line: &str) -> bool {
    // An event begins with its time and its level.
    line.split_whitespace().nth(1) == Some("ERROR")
        || FATAL_STARTS.iter().any(|start| line.starts_with(start))
}
