//! Arguments of `wharf job`. A job is a service whose tasks run to completion. A job with parameters runs on
//! request, and each such execution is a numbered *run*.

use clap::Subcommand;

/// Examples in the help.
pub const EXAMPLES: &str = "\
Examples:
  wharf job start media/convert FILE=intro.mov
  wharf job start media/convert FILE=talk.mov QUALITY=90 --detach
  wharf job cancel media/convert 7 8
  wharf describe job media/convert";

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Start a run of a job with parameters, and wait for its result
    ///
    /// The run waits for its turn if the job has its largest number of runs. It continues if this command is
    /// interrupted.
    #[command(after_help = "\
Example:
  wharf job start media/convert FILE=intro.mov")]
    Start {
        /// Print the number of the run and exit, instead of waiting for its result
        #[arg(short, long)]
        detach: bool,
        /// Job
        job: String,
        /// Values of the parameters
        #[arg(value_name = "NAME=VALUE")]
        values: Vec<String>,
    },
    /// End runs that wait or run
    #[command(after_help = "\
Example:
  wharf job cancel media/convert 7 8")]
    Cancel {
        /// Job
        job: String,
        /// Numbers of the runs
        #[arg(required = true, value_name = "RUN")]
        runs: Vec<u64>,
    },
}
