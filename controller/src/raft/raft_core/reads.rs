//! Executes linearizable reads with Raft's ReadIndex protocol: the leader confirms its commit index, and the
//! read is answered when this replica has applied that index.
//!
//! A *round* is one ReadIndex request and its response. Reads that arrive during a round share the next
//! round. A round without a response is never abandoned, because the response may only be slow. A later round
//! is started in addition, and the response to any round also confirms the reads of all earlier rounds.
//!
//! While rounds follow each other closely, the leader asks only the quorum that has answered first. If one of
//! these members fails, the next regular heartbeat carries the question to all.

use std::collections::VecDeque;

use ::raft::eraftpb::Message;
use ::raft::{Raft, RawNode, StateRole};

use crate::raft::reply::{ReadError, Reply};
use crate::raft::storage::{LogView, Store};
use wharf_model::planted_bugs::{self, Bug};

/// Largest number of reads that are not confirmed yet.
const MAX_WAITING: usize = 1 << 16;
/// Number of ticks after which a round asks all members again, because others may be faster by now.
const RANKING_TICKS: u64 = 2;

/// A read whose caller waits for the reply.
struct Reader {
    /// Tick at which the read fails.
    deadline: u64,
    reply: Reply<Result<u64, ReadError>>,
}

struct Round {
    sequence: u64,
    /// Tick at which the round started.
    started_at: u64,
    /// Leader that was asked. The round is repeated if another leader is elected.
    leader: u64,
    readers: Vec<Reader>,
    /// Members in the order of their responses. `None` if only some were asked.
    responders: Option<Vec<u64>>,
}

/// Pending reads, by stage: waiting for a round, in a round, and confirmed but not applied yet.
#[derive(Default)]
pub(super) struct Reads {
    /// Id of this replica.
    id: u64,
    /// Number of times that this replica was started.
    incarnation: u64,
    /// Number of ticks after which a read fails.
    timeout_ticks: u64,
    /// Number of the last round.
    sequence: u64,
    /// Current tick.
    now: u64,
    /// Reads that wait for the next round.
    waiting: Vec<Reader>,
    /// Rounds without a response, oldest first.
    rounds: VecDeque<Round>,
    /// Reads with the log index that has to be applied before their replies.
    confirmed: VecDeque<(u64, Vec<Reader>)>,
    /// Members that have confirmed the last round which asked all, the fastest first.
    ranking: Vec<u64>,
    /// Tick from which `ranking` is outdated.
    ranking_expires_at: u64,
}

impl Reads {
    /// `election_ticks` is the election timeout. A read fails only after four such timeouts, so that it
    /// survives an election.
    pub(super) fn new(id: u64, incarnation: u64, election_ticks: u64) -> Self {
        Self { id, incarnation, timeout_ticks: 4 * election_ticks, ..Self::default() }
    }

    /// Adds a read. It succeeds with a log index when the state machine has applied all writes that were
    /// committed before the read.
    pub(super) fn request(&mut self, now: u64, reply: Reply<Result<u64, ReadError>>) {
        let in_rounds: usize = self.rounds.iter().map(|round| round.readers.len()).sum();
        if self.waiting.len() + in_rounds >= MAX_WAITING {
            reply(Err(ReadError::Overloaded));
            return;
        }
        self.waiting.push(Reader { deadline: now + self.timeout_ticks, reply });
    }

    /// Starts a round if reads need one, and there is a leader.
    pub(super) fn start<D: Store>(&mut self, raw: &mut RawNode<LogView<D>>) {
        let raft = &raw.raft;
        if raft.leader_id == ::raft::INVALID_ID || !self.needs_round(raft.leader_id) {
            return;
        }
        // A new leader does not know the commit index before it has committed an entry in its own term.
        if raft.state == StateRole::Leader && !raft.commit_to_current_term() {
            return;
        }
        // Deliberate bug, which only tests activate: reads are confirmed without asking a quorum.
        if planted_bugs::is_active(Bug::ReadUnconfirmed) {
            self.confirmed.push_back((raft.raft_log.committed, std::mem::take(&mut self.waiting)));
            return;
        }
        self.sequence += 1;
        let quorum = self.choose_quorum(raft);
        let round = Round {
            sequence: self.sequence,
            started_at: self.now,
            leader: raft.leader_id,
            readers: std::mem::take(&mut self.waiting),
            responders: quorum.is_none().then(Vec::new),
        };
        let context = self.encode_round_id(round.sequence);
        self.rounds.push_back(round);
        let earlier_count = raw.raft.msgs.len();
        raw.read_index(context);
        if let Some(quorum) = quorum {
            let questions = raw.raft.msgs.split_off(earlier_count);
            raw.raft.msgs.extend(questions.into_iter().filter(|question| quorum.contains(&question.to)));
        }
    }

    /// Returns the fewest members that can confirm the next round at once, or `None` if all are to be asked.
    fn choose_quorum<D: Store>(&self, raft: &Raft<LogView<D>>) -> Option<Vec<u64>> {
        let is_retry = !self.rounds.is_empty();
        if raft.state != StateRole::Leader || is_retry || self.ranking_expires_at <= self.now {
            return None;
        }
        let members = raft.prs();
        let mut quorum = vec![self.id];
        for &id in self.ranking.iter().filter(|id| members.conf().voters().contains(**id)) {
            // A member that still writes entries responds only after its disk.
            if members.get(id)?.matched < raft.raft_log.last_index() {
                return None;
            }
            quorum.push(id);
            if members.has_quorum(&quorum.iter().copied().collect()) {
                return Some(quorum);
            }
        }
        None
    }

    /// Notes a member's response to a heartbeat, which may be its response to the latest round.
    pub(super) fn note_response(&mut self, response: &Message) {
        if !self.rounds.is_empty()
            && *response.context == *self.encode_round_id(self.sequence)
            && let Some(Round { responders: Some(responders), .. }) = self.rounds.back_mut()
        {
            responders.push(response.from);
        }
    }

    /// Returns whether a round should start now. If no round is in progress, one starts as soon as a read
    /// waits. If a round is in progress, another round starts:
    ///
    /// * at once if the leader has changed;
    /// * after one tick if new reads wait (the delay lets many of them share the next round);
    /// * otherwise after `retry_ticks`, because the request or its response may have been lost.
    fn needs_round(&self, leader: u64) -> bool {
        let Some(latest) = self.rounds.back() else { return !self.waiting.is_empty() };
        // `timeout_ticks` is four election timeouts, so this is a quarter of an election timeout.
        let retry_ticks = (self.timeout_ticks / 16).max(2);
        let delay_ticks = if self.waiting.is_empty() { retry_ticks } else { 1 };
        latest.leader != leader || latest.started_at + delay_ticks <= self.now
    }

    /// Returns an identifier of a round that is unique across restarts. A response to a round before a
    /// restart must not confirm a later one.
    fn encode_round_id(&self, sequence: u64) -> Vec<u8> {
        [self.id, self.incarnation, sequence].iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    /// Handles the confirmation by a quorum that `index` was committed when the round with the id `context`
    /// started.
    pub(super) fn confirm(&mut self, context: &[u8], index: u64) {
        let position = self.rounds.iter().position(|round| self.encode_round_id(round.sequence) == context);
        if let Some(position) = position {
            if let Some(responders) = self.rounds[position].responders.take() {
                self.ranking = responders;
                self.ranking_expires_at = self.now + RANKING_TICKS;
            }
            self.confirmed.extend(self.rounds.drain(..=position).map(|round| (index, round.readers)));
        }
    }

    /// Returns whether reads wait only for entries to be applied.
    pub(super) fn has_confirmed(&self) -> bool {
        !self.confirmed.is_empty()
    }

    /// Replies to confirmed reads whose index was applied.
    pub(super) fn reply_to_applied(&mut self, applied: u64) {
        let confirmed_count = self.confirmed.iter().take_while(|(index, _)| *index <= applied).count();
        for reader in self.confirmed.drain(..confirmed_count).flat_map(|(_, readers)| readers) {
            (reader.reply)(Ok(applied));
        }
    }

    /// Fails reads whose deadline has passed. `leader` is named in their error.
    pub(super) fn tick(&mut self, now: u64, leader: Option<u64>) {
        self.now = now;
        let in_rounds = self.rounds.iter_mut().map(|round| &mut round.readers);
        let confirmed = self.confirmed.iter_mut().map(|(_, readers)| readers);
        for readers in confirmed.chain(in_rounds).chain([&mut self.waiting]) {
            for reader in readers.extract_if(.., |reader| reader.deadline <= now) {
                (reader.reply)(Err(ReadError::NoQuorum { leader }));
            }
        }
        // Only the oldest rounds without reads are dropped. A later round without reads is kept, because its
        // response also confirms the reads of earlier rounds.
        let unused_count = self.rounds.iter().take_while(|round| round.readers.is_empty()).count();
        self.rounds.drain(..unused_count);
    }
}
