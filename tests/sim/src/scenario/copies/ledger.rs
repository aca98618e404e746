//! The rules of the scenario. They know nothing about roles, epochs or rounds.
//!
//! 1. Each confirmed write is in some copy, unless its loss was reported, a user has deleted it by name, or a
//!    fault has destroyed its last copy.
//! 2. A task finds all writes that the previous task has seen, unless their loss was reported, or a person
//!    has forced other data. After a fault, it may lack those that no other copy has. Only a volume with a
//!    standby is promised to notice that its disk is older.

use super::find_time;
use wharf_model::Failover;

/// Set of writes. Bit N stands for the write of tick 2N. In the rare run with more than 256 ticks, the rules
/// go on for the earlier writes.
pub(super) type Writes = u128;

/// Returns the numbers of the writes as ranges: `[3-8,11-11]`.
pub(super) fn format_writes(writes: Writes) -> String {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in (0..Writes::BITS).filter(|number| (writes >> number) & 1 == 1) {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    format!("[{}]", Vec::from_iter(ranges.iter().map(|(first, last)| format!("{first}-{last}"))).join(","))
}

/// Writes that the users of one volume may rely on.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// Writes that must exist.
    confirmed: Writes,
    /// Writes that the next task must find.
    required: Writes,
    /// Writes of which a fault has destroyed a copy.
    damaged: Writes,
    /// Last tick in which a task has used the volume.
    pub(super) last_use: u64,
}

impl Account {
    /// Lets a task use `data`. It writes in every second tick, so that a standby is behind half of the time.
    pub(super) fn write(&mut self, data: &mut Writes, tick: u64) {
        if tick.is_multiple_of(2) && tick / 2 < u64::from(Writes::BITS) {
            let write: Writes = 1 << (tick / 2);
            *data |= write;
            self.confirmed |= write;
        }
        self.required = *data;
        self.last_use = tick;
    }

    /// Gives up the writes of the time that a failover reports as lost.
    pub(super) fn accept_failover(&mut self, failover: &Failover) {
        let span = failover.copied.0..=failover.copied.0 + failover.loss.0;
        for number in (0..Writes::BITS).filter(|number| span.contains(&find_time(2 * u64::from(*number)).0)) {
            self.accept_deletion(1 << number);
        }
    }

    /// Gives up writes that a user has deleted by name.
    pub(super) fn accept_deletion(&mut self, writes: Writes) {
        self.confirmed &= !writes;
        self.required &= !writes;
    }

    /// Lets the next task start with any data, because a person has forced that.
    pub(super) fn accept_any_data(&mut self) {
        self.required = 0;
    }

    /// Lets the next task start without the `lost` writes. They still have to stay in their other copies.
    pub(super) fn accept_older_data(&mut self, lost: Writes) {
        self.required &= !lost;
    }

    /// Records that a disk has `lost` writes, after which all disks together have the `existing` ones.
    pub(super) fn note_fault(&mut self, lost: Writes, existing: Writes) {
        self.damaged |= lost;
        self.confirmed &= existing;
        self.required &= existing;
    }

    /// Checks the first rule.
    pub(super) fn check_kept(&self, existing: Writes) -> Result<(), String> {
        match self.confirmed & !existing {
            0 => Ok(()),
            lost => Err(format!("the writes {} are in no copy", format_writes(lost))),
        }
    }

    /// Checks the second rule for a task that finds `data`. `known` are the writes of all copies.
    pub(super) fn check_start(&self, data: Writes, known: Writes) -> Result<(), String> {
        match self.required & !data & (known | !self.damaged) {
            0 => Ok(()),
            missing => Err(format!("a task runs without the writes {}", format_writes(missing))),
        }
    }
}
