//! Messages between the agent and the process that supervises an interactive command. They are sent over a
//! socket pair. The supervisor's first message also carries the command's terminal, if there is one. Each
//! side notices the other's exit by the end of the stream.

use serde::{Deserialize, Serialize};

/// Message of the supervising process, sent once.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Report {
    Started,
    Failed(String),
}

/// Message of the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentMessage {
    /// Send the command a signal.
    Signal(i32),
    /// Let the command continue without the agent. The end of the stream then has no meaning.
    Detach,
}

impl AgentMessage {
    /// Encodes the message as a single byte, so that it cannot be read in part.
    pub(crate) fn to_byte(self) -> u8 {
        match self {
            // A number that does not fit into a byte is sent as 0, which the receiver ignores.
            AgentMessage::Signal(signal) => u8::try_from(signal).unwrap_or(0),
            AgentMessage::Detach => u8::MAX,
        }
    }

    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            u8::MAX => Some(AgentMessage::Detach),
            1..=64 => Some(AgentMessage::Signal(i32::from(byte))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_messages_are_single_bytes() {
        for message in [AgentMessage::Signal(1), AgentMessage::Signal(64), AgentMessage::Detach] {
            assert_eq!(AgentMessage::from_byte(message.to_byte()), Some(message));
        }
        assert_eq!(AgentMessage::from_byte(0), None);
        assert_eq!(AgentMessage::from_byte(65), None);
    }
}
