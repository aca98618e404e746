//! Parameters of jobs: environment variables whose values a user chooses for each run.

use super::encrypted_values::MARK_START;
use crate::error::InvalidValue;
use std::collections::BTreeMap;

/// Largest number of runs of a job that wait.
pub const MAX_WAITING_RUNS: usize = 1000;
/// Number of ended runs of a job with parameters that are kept, with the logs of their tasks.
pub const KEPT_PARAMETER_RUNS: usize = 100;
/// Largest size of the names and values of one run together, in bytes. All of them are replicated state.
const MAX_VALUES_BYTES: usize = 2048;
/// Longest name of a parameter.
const MAX_NAME_LENGTH: usize = 63;

/// Values of a run, by the names of their parameters.
pub type Values = BTreeMap<String, String>;

/// Checks the name of a parameter.
///
/// # Errors
/// If a shell would not accept it as the name of a variable, or it has more than 63 characters.
pub fn check_parameter_name(name: &str) -> Result<(), InvalidValue> {
    let is_valid = name.len() <= MAX_NAME_LENGTH
        && name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_valid {
        return Ok(());
    }
    let name: String = name.chars().take(MAX_NAME_LENGTH).collect();
    Err(InvalidValue(format!(
        "{name:?} is not the name of a parameter: use up to {MAX_NAME_LENGTH} letters, digits and '_', and no digit first"
    )))
}

/// Checks the names and values of a run's parameters. Errors do not quote the values, which may be secret.
///
/// # Errors
/// * If names and values together are too long.
/// * If a name is invalid.
/// * If a value would not reach the process unchanged: it contains a NUL byte, or the mark of an encrypted
///   value.
pub fn check_values(values: &Values) -> Result<(), InvalidValue> {
    let bytes: usize = values.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_VALUES_BYTES {
        return Err(InvalidValue(format!(
            "the parameters of a run have {bytes} bytes, and at most {MAX_VALUES_BYTES} are allowed; pass the name of a file instead"
        )));
    }
    for (name, value) in values {
        check_parameter_name(name)?;
        if value.contains('\0') {
            return Err(InvalidValue(format!("the value of {name} contains a NUL byte")));
        }
        // The agent replaces a mark such as `<encrypted:PASSWORD>` in the environment, so the value would
        // turn into a secret of the job.
        if value.contains(MARK_START) {
            return Err(InvalidValue(format!(
                "the value of {name} contains \"{MARK_START}\", which is reserved for encrypted variables"
            )));
        }
    }
    Ok(())
}
