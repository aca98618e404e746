//! Checks that changes of the assignment arrive in order and from the current leader. Each change has a
//! generation: the leader's term, the number of the session, and a sequence number. After an error, the agent
//! starts a new session, which begins with the full assignment. The functions are pure.

use wharf_proto::v1::Generation;

use super::SessionError;

/// Position of a session in the sequence of assignment changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// Term of the leader.
    pub term: u64,
    /// Number that the leader gave the session.
    pub session: u64,
    /// Last change that was accepted in this session; `None` before the full assignment.
    pub sequence: Option<u64>,
}

impl Position {
    /// Starts a session. `held` is the generation of the assignment that the agent has.
    ///
    /// # Errors
    /// If the controller's term is older than the term of the assignment.
    pub fn start(term: u64, session: u64, held: &Generation) -> Result<Self, SessionError> {
        if term < held.term {
            return Err(SessionError::Deposed { controller_term: term, assignment_term: held.term });
        }
        Ok(Position { term, session, sequence: None })
    }

    /// Accepts a full assignment. Earlier changes may be missing, because the full assignment replaces them.
    ///
    /// # Errors
    /// If it belongs to another session, or is not newer than the last change.
    pub fn accept_full(&mut self, generation: Option<Generation>) -> Result<Generation, SessionError> {
        let generation = self.check_session(generation)?;
        if let Some(last) = self.sequence
            && generation.sequence <= last
        {
            return Err(SessionError::Gap(last));
        }
        self.sequence = Some(generation.sequence);
        Ok(generation)
    }

    /// Accepts a change that directly follows the last one.
    ///
    /// # Errors
    /// If it does not follow the last one, or belongs to another session.
    pub fn accept_difference(&mut self, generation: Option<Generation>) -> Result<Generation, SessionError> {
        let generation = self.check_session(generation)?;
        match self.sequence {
            Some(sequence) if generation.sequence == sequence + 1 => {
                self.sequence = Some(generation.sequence);
                Ok(generation)
            }
            other => Err(SessionError::Gap(other.unwrap_or_default())),
        }
    }

    /// Returns the generation if it has the term and the number of this session.
    fn check_session(&self, generation: Option<Generation>) -> Result<Generation, SessionError> {
        let generation = generation.ok_or(SessionError::Protocol("an assignment without a generation"))?;
        if generation.term < self.term {
            return Err(SessionError::Deposed {
                controller_term: generation.term,
                assignment_term: self.term,
            });
        }
        if (generation.term, generation.session) != (self.term, self.session) {
            return Err(SessionError::Protocol("an assignment of another session"));
        }
        Ok(generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generation(term: u64, session: u64, sequence: u64) -> Option<Generation> {
        Some(Generation { term, session, sequence })
    }

    #[test]
    fn a_deposed_controller_is_rejected() {
        let held = Generation { term: 5, session: 9, sequence: 40 };
        assert!(matches!(
            Position::start(4, 10, &held),
            Err(SessionError::Deposed { controller_term: 4, assignment_term: 5 })
        ));
        let mut position = Position::start(6, 1, &held).unwrap();
        assert!(matches!(position.accept_full(generation(5, 1, 1)), Err(SessionError::Deposed { .. })));
        assert!(matches!(position.accept_full(generation(6, 2, 1)), Err(SessionError::Protocol(_))));
        assert!(matches!(position.accept_full(None), Err(SessionError::Protocol(_))));
    }

    #[test]
    fn changes_must_follow_each_other() {
        let mut position = Position::start(1, 1, &Generation::default()).unwrap();
        assert!(matches!(position.accept_difference(generation(1, 1, 1)), Err(SessionError::Gap(0))));
        position.accept_full(generation(1, 1, 1)).unwrap();
        position.accept_difference(generation(1, 1, 2)).unwrap();
        assert!(matches!(position.accept_difference(generation(1, 1, 4)), Err(SessionError::Gap(2))));
        assert!(matches!(position.accept_difference(generation(1, 1, 2)), Err(SessionError::Gap(2))));
        assert_eq!(position.accept_full(generation(1, 1, 7)).ok(), generation(1, 1, 7));
    }
}
