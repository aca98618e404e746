//! Output for people: cleaned lines, advice with its context, tables, colours and times.

pub mod advice;
mod cells;
pub mod fit;
mod lines;
mod plan_style;
mod style;
mod table;
pub mod time;

pub use advice::{
    advise, advise_apply, advise_wharf, describe_failure, find_advice_context, note_commands,
    print_context_reminder, set_advice_context, set_project_options,
};
pub use cells::measure;
pub use fit::{find_terminal_width, fit_table};
pub use lines::{clean_lines, print_exact, print_json_line, print_line, print_name, print_sentence};
pub use style::{Ink, Style};
pub use table::{Layout, Table, hide_headers};

use std::{
    io::{IsTerminal, stdout},
    sync::LazyLock,
};

/// True if standard output is a terminal. Each line needs the answer, which costs a system call.
static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| stdout().is_terminal());

/// Returns whether to use colours: on a terminal, unless `NO_COLOR` is set.
pub fn use_colours() -> bool {
    *IS_TERMINAL && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
