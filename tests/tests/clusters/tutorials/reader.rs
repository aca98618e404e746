//! Follows a page of the manual: saves its files, types its commands, and compares what they print.
//! `tests/manual/README.md` describes how a page says that.

use super::{
    FILES,
    output::{is_shown, wrap_line},
    screen::render_lines,
};
use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
};
use wharf_tests::{Cluster, Terminal, wait_until};

/// Questions of the commands, and the prompt of a container's shell, with what the user types then.
const ANSWERS: [(&str, &str); 2] = [("[y/N] ", "y\n"), ("/ # ", "exit\n")];
/// Width of the terminal for an output that a page shows.
const SHOWN_WIDTH: u16 = 110;
/// Width for other commands, at which their tables keep all columns.
const FULL_WIDTH: u16 = 200;

/// Computer on which the reader types.
pub trait Computer {
    /// Returns a `bash` that finds `wharf` and its contexts.
    fn create_bash(&self) -> Command;
    /// Returns the directory for the reader's files.
    fn find_directory(&self) -> PathBuf;
    /// Returns the address of the registry that stands for Docker Hub, if there is one.
    fn find_public_registry(&self) -> Option<String>;
}

impl Computer for Cluster {
    fn create_bash(&self) -> Command {
        let wharf = self.client_command(&[]);
        let mut bash = self.client_host().command("bash");
        let program = PathBuf::from(wharf.get_args().last().unwrap());
        let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
        bash.envs(wharf.get_envs().filter_map(|(name, value)| Some((name, value?)))).env("PATH", path);
        bash
    }

    fn find_directory(&self) -> PathBuf {
        self.path("reader").into()
    }

    fn find_public_registry(&self) -> Option<String> {
        Some(self.registry_address())
    }
}

/// Reader of a page, with a directory and a shell on a computer. All pages of a test share the
/// directory. Dropping the reader fails the test if a shown output was wrong, so that a run names them all.
pub struct Reader<'a> {
    computer: &'a dyn Computer,
    path: PathBuf,
    lines: Vec<String>,
    replacements: &'a [(&'a str, &'a str)],
    differences: Vec<String>,
    pub directory: PathBuf,
}

impl<'a> Reader<'a> {
    /// Opens a page by its path in the repository. In its commands, the second text of each pair replaces
    /// the first.
    pub fn open(computer: &'a dyn Computer, name: &str, replacements: &'a [(&'a str, &'a str)]) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
        let page = fs::read_to_string(&path).unwrap();
        for (text, _) in replacements {
            assert!(page.contains(text), "{name} no longer contains {text}");
        }
        let directory = computer.find_directory();
        fs::create_dir_all(&directory).unwrap();
        let lines = page.lines().map(str::to_owned).collect();
        Reader { computer, path, lines, replacements, differences: Vec::new(), directory }
    }

    /// Follows all sections before the one with the heading "Reference".
    pub fn follow_guide(&mut self) {
        let headings = self.lines.iter().filter_map(|line| line.strip_prefix("## "));
        let headings = Vec::from_iter(headings.take_while(|text| *text != "Reference").map(str::to_owned));
        assert!(!headings.is_empty(), "{} has no steps", self.path.display());
        for heading in headings {
            self.follow(&heading);
        }
    }

    /// Saves the files of a section, and runs its commands. Returns what they have printed.
    pub fn follow(&mut self, heading: &str) -> String {
        let title = format!("## {heading}");
        let mut next = self.lines.iter().position(|line| *line == title).expect(heading) + 1;
        let mut file_name = String::new();
        let mut printed = String::new();
        let mut exit_code = 0;
        let mut is_console = false;
        while let Some(line) = self.lines.get(next).filter(|line| !line.starts_with("## ")).cloned() {
            next += 1;
            let comment = line.strip_prefix("<!-- ").and_then(|rest| rest.strip_suffix(" -->"));
            if ["```yaml", "```sh", "```python"].contains(&line.as_str()) {
                let end = self.find_line(next, |line| line == "```");
                fs::write(self.directory.join(&file_name), self.lines[next..end].join("\n") + "\n").unwrap();
                next = end + 1;
            } else if line.starts_with("```") {
                is_console = line == "```console";
            } else if let Some(command) = line.strip_prefix("$ ").filter(|_| is_console) {
                let end = self.find_line(next, |line| line == "```" || line.starts_with("$ "));
                let output = self.check(command, std::mem::take(&mut exit_code), next..end);
                printed += &output.join("\n");
                next = self.find_line(next, |line| line == "```" || line.starts_with("$ "));
            } else if let Some(command) = comment.and_then(|text| text.strip_prefix("run: ")) {
                self.run(command);
            } else if let Some(code) = comment.and_then(|text| text.strip_prefix("exit code: ")) {
                exit_code = code.parse().unwrap();
            } else if comment == Some("not run") {
                next = self.find_line(self.find_line(next, |line| !line.is_empty()), str::is_empty);
            } else if line.starts_with("    ") {
                let end = self.find_line(next - 1, |line| !line.ends_with(['|', '\\'])) + 1;
                printed += &self.run(self.lines[next - 1..end].join("\n").trim());
                next = end;
            } else if let Some(name) = line.strip_prefix('`').and_then(|line| line.strip_suffix("`:")) {
                name.clone_into(&mut file_name);
            }
        }
        printed
    }

    /// Returns the index of the first wanted line from `start` on, or that of the page's end.
    fn find_line(&self, start: usize, is_wanted: impl Fn(&str) -> bool) -> usize {
        (start..self.lines.len()).find(|index| is_wanted(&self.lines[*index])).unwrap_or(self.lines.len())
    }

    /// Runs a command, and compares its output with the lines `shown` of the page. Returns the output.
    fn check(&mut self, command: &str, exit_code: u8, shown: Range<usize>) -> Vec<String> {
        let (code, output) = self.type_command(command, SHOWN_WIDTH);
        let report = format!("$ {command}\n{}", output.join("\n"));
        if code != exit_code {
            self.differences.push(format!("exit code {code} instead of {exit_code}:\n{report}"));
        }
        // The name of Docker Hub is not printed.
        let registry = self.computer.find_public_registry().map(|address| format!("{address}/"));
        let restore_names = |line: &String| {
            let line = registry.as_ref().map_or_else(|| line.clone(), |registry| line.replace(registry, ""));
            self.replacements.iter().fold(line, |line, (text, replacement)| line.replace(replacement, text))
        };
        let output = Vec::from_iter(output.iter().map(restore_names));
        if is_shown(&self.lines[shown.clone()], &output) {
            return output;
        }
        eprintln!("line {} of {} shows something else:\n{report}", shown.start, self.path.display());
        self.lines.splice(shown, output.iter().flat_map(|line| wrap_line(line, SHOWN_WIDTH.into())));
        output
    }

    /// Runs a command, which must succeed, and returns what it has printed.
    pub fn run(&self, command: &str) -> String {
        let (code, output) = self.type_command(command, FULL_WIDTH);
        let output = output.join("\n") + "\n";
        assert_eq!(code, 0, "{command}\n{output}");
        output
    }

    /// Returns the exit code of a command, and the lines that it has left on the terminal.
    fn type_command(&self, command: &str, width: u16) -> (u8, Vec<String>) {
        let replace =
            |command: String, (text, replacement): &(&str, &str)| command.replace(text, replacement);
        let command = self.replacements.iter().fold(command.to_owned(), replace);
        let shell = self.create_shell(&format!("{command}\necho \"[exit $?]\""));
        let mut terminal = Terminal::start(shell, 50, width);
        let mut answered = 0;
        let read = || {
            let screen = terminal.screen();
            if let Some((_, answer)) =
                ANSWERS.iter().find(|(prompt, _)| screen.matches(prompt).count() > answered)
            {
                terminal.send_keys(answer.as_bytes());
                answered += 1;
            }
            screen
        };
        let screen =
            wait_until(&command, 300, read, |screen| screen.contains("[exit ") && screen.ends_with("]\r\n"));
        let (printed, code) = screen.rsplit_once("[exit ").unwrap();
        let lines = render_lines(printed, width.into());
        println!("$ {command}\n{}", lines.join("\n"));
        (code.trim_end_matches("]\r\n").parse().unwrap(), lines)
    }

    /// Returns a shell with the program `wharf`.
    fn create_shell(&self, script: &str) -> Command {
        let mut shell = self.computer.create_bash();
        // Progress bars appear as on a user's terminal.
        shell.env_remove("NO_COLOR").env("TERM", "xterm").env("FILES", FILES);
        shell.args(["-o", "pipefail", "-c", script]).current_dir(&self.directory);
        shell
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        if !self.differences.is_empty() {
            eprintln!("{}", self.differences.join("\n\n"));
            assert!(std::thread::panicking(), "{} differs from the real output", self.path.display());
        }
        if !std::thread::panicking() {
            expect_test::expect_file![&self.path].assert_eq(&(self.lines.join("\n") + "\n"));
        }
    }
}
