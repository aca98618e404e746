//! Opens pages in the user's browser.

use std::process::Stdio;

use crate::variables::read_variable;

/// Starts the browser, or tells the user why that has failed.
pub fn open_browser(page: &str) {
    let program = read_variable("BROWSER")
        .unwrap_or_else(|| if cfg!(target_os = "macos") { "open" } else { "xdg-open" }.to_owned());
    let mut command = tokio::process::Command::new(&program);
    if let Err(error) =
        command.arg(page).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
    {
        eprintln!("cannot start {program}: {error}; open the page yourself");
    }
}
