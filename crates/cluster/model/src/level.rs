//! Feature levels, which let controllers of different versions work together.
//!
//! A command or a part of the state that older versions do not support belongs to a higher level. The level
//! of the cluster is part of the state. This level rises when every controller has reported that it supports
//! a higher one, and never falls. Commands of a higher level are proposed only after that. The effect of a
//! command of a lower level must not change, because replicas of different versions apply it.
//!
//! `features` names the level of each feature. ADR 6 lists the places that may compare levels.

mod features;

use serde::{Deserialize, Serialize};
use std::fmt;

/// Feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u8);

impl Level {
    /// Features that every version supports.
    pub const FIRST: Level = Level(1);
    /// Demotion of controllers to learners, and the feature levels themselves.
    pub const SECOND: Level = Level(2);
    /// All settings of containers, volumes, secrets and hooks; networks across nodes; registry settings.
    pub const THIRD: Level = Level(3);
    /// Data safety: reports of volumes and full disks, moves of volumes, and tasks that return with their
    /// nodes; a cache for registries.
    pub const FOURTH: Level = Level(4);
    /// Nodes that shut down, directories of nodes that tasks use, file systems below bind mounts, reasons for
    /// the end of a task, moves of tasks, schedules, volume plugins, CSI drivers, backups of volumes, users,
    /// and routes.
    pub const FIFTH: Level = Level(5);
    /// Authors of templates, and reasons of waits and failures as fields.
    pub const SIXTH: Level = Level(6);
    /// Source ranges of published ports, and the pool of subnets.
    pub const SEVENTH: Level = Level(7);
    /// Volumes that images declare, `pre_start`, and other behaviour of Docker Compose.
    pub const EIGHTH: Level = Level(8);
    /// Releases as the only record of a change, and reasons as values.
    pub const NINTH: Level = Level(9);
    /// Identities of data, and restore points for each new image.
    pub const TENTH: Level = Level(10);
    /// Highest level that this version supports.
    pub const NEWEST: Level = Level::TENTH;
    /// Level of the previous release, whose programs work beside this version. Older programs are refused,
    /// but their data still opens.
    pub const PREVIOUS: Level = Level::NINTH;

    /// Returns whether this version works with a program that reports `level` as its highest one.
    #[must_use]
    pub fn is_compatible(level: u32) -> bool {
        level >= u32::from(Level::PREVIOUS.0)
    }

    /// Returns whether this is the first level, which is not serialized because older versions do not know
    /// the field.
    #[must_use]
    pub fn is_first(&self) -> bool {
        *self == Level::FIRST
    }
}

/// Data without a level has the first one.
impl Default for Level {
    fn default() -> Self {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
