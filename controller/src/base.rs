//! What all layers use: the settings, the data directory, the system clock, and the metrics of this process.

pub mod clock;
pub(crate) mod data_dir;
pub(crate) mod instruments;
pub mod settings;
pub(crate) mod shared_limit;
#[cfg(test)]
pub(crate) mod test_commands;
