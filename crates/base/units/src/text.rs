//! Shows text that users, their files and their programs have chosen. Each kind of text has one treatment:
//!
//! | Kind | Treatment | Functions |
//! |---|---|---|
//! | output of a program | loses escape sequences and direction marks | [`clean_output`], [`clean_output_line`] |
//! | value or name | keeps its spaces; what is invisible is escaped | [`escape_value`], [`quote_value`] |
//! | word for a shell | is quoted | [`quote_word`], [`quote_name`], [`CommandLine`](crate::CommandLine) |
//! | our own message, which may contain all of these | is cleaned where it is written | [`clean_message`], [`clean_message_line`] |
//!
//! No function changes the one-line result of another, except those that add quotes. So the place that writes
//! a text can clean it without knowing what happened to its parts.

mod characters;
mod output;
mod shell;
mod values;

pub use output::{clean_output, clean_output_line};
pub use shell::{quote_name, quote_word};
pub use values::{clean_message, clean_message_line, escape_value, quote_value};
