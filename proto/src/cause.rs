//! Machine-readable cause of a failed gRPC call. It is sent in the metadata of the status, so that clients
//! need not parse the error message.

use std::fmt::Display;
use wharf_units::{CommandLine, text::escape_value};

use prost::Message;
use tonic::{Code, Status, metadata::MetadataValue};

use crate::v1::{AdvisedCommand, Cause, Refusal};

const CAUSE_HEADER: &str = "wharf-cause-bin";
/// Largest size of an encoded cause. A name from a request can be longer than a header may be.
const MAX_SIZE: usize = 1024;

impl Cause {
    /// Returns the cause "there is no object of this kind with this name".
    #[must_use]
    pub fn missing(kind: impl Display, name: impl Display) -> Self {
        Cause { missing_kind: kind.to_string(), missing_name: name.to_string(), ..Cause::default() }
    }

    /// Returns an error whose message ends with `advice` about an option of the command line.
    #[must_use]
    pub fn advise_option(code: Code, reason: &str, advice: &str) -> Status {
        let cause = Cause { option_advice: advice.to_owned(), ..Cause::default() };
        cause.attach(Status::new(code, format!("{reason}{advice}")))
    }

    /// Returns the cause of a failed call. It is empty if the call has none.
    #[must_use]
    pub fn read(status: &Status) -> Self {
        let bytes = status.metadata().get_bin(CAUSE_HEADER).and_then(|value| value.to_bytes().ok());
        bytes.and_then(|bytes| Cause::decode(bytes).ok()).unwrap_or_default()
    }

    /// Adds this cause to the error of a call. A cause that is empty or larger than `MAX_SIZE` is left out.
    #[must_use]
    pub fn attach(&self, mut status: Status) -> Status {
        if (1..=MAX_SIZE).contains(&self.encoded_len()) {
            status.metadata_mut().insert_bin(CAUSE_HEADER, MetadataValue::from_bytes(&self.encode_to_vec()));
        }
        status
    }
}

impl From<wharf_files::Interrupted> for Refusal {
    fn from(interrupted: wharf_files::Interrupted) -> Self {
        Refusal { code: tonic::Code::Internal.into(), message: interrupted.to_string(), cause: None }
    }
}

/// Adds the commands that the message of an error advises to its cause.
#[must_use]
pub fn attach_advice(status: Status, commands: &[CommandLine]) -> Status {
    let commands =
        commands.iter().map(|command| AdvisedCommand { words: command.words().to_vec() }).collect();
    Cause { commands, ..Cause::read(&status) }.attach(status)
}

/// Returns the status `NotFound` for a missing object, with its cause attached.
#[must_use]
pub fn missing_error(kind: impl Display, name: impl Display) -> Status {
    let message = format!("there is no {kind} {}", escape_value(&name.to_string()));
    Cause::missing(&kind, &name).attach(Status::not_found(message))
}
