//! Finds what a machine runs by itself: units of systemd, jobs of cron, and `rc.local`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::scripts::Shell;
use super::words::parse_assignment;
use super::{Machine, Source};

/// Arguments of `systemctl` that print the units for [`find_jobs`](super::find_jobs).
pub const SHOW_UNITS: [&str; 7] = [
    "show",
    "--all",
    "--property=Id,ActiveState,SubState,UnitFileState,WantedBy,RequiredBy,TriggeredBy,User,WorkingDirectory",
    "--property=Environment,EnvironmentFiles,ExecStartPre,ExecStart,ExecStartPost",
    "*.service",
    "*.timer",
    "*.path",
];
/// Directories with a table for each user.
const USER_TABLES: [&str; 3] = ["/var/spool/cron/crontabs", "/var/spool/cron", "/etc/crontabs"];
const SCRIPT_DIRECTORIES: [&str; 4] =
    ["/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly"];
const COMMAND_KEYS: [&str; 3] = ["ExecStartPre", "ExecStart", "ExecStartPost"];

/// Text for a shell that the machine runs by itself. It may contain secrets.
pub(super) struct Schedule {
    pub(super) source: Source,
    pub(super) shell: Shell,
    pub(super) text: String,
}

/// `units` is the output of [`SHOW_UNITS`].
pub(super) fn list(machine: &dyn Machine, units: &str) -> Vec<Schedule> {
    let users = Users(machine.read(Path::new("/etc/passwd")).unwrap_or_default());
    let mut schedules = list_units(&users, units);
    for name in machine.list(Path::new("/var/lib/systemd/linger")) {
        schedules.extend(list_user_units(machine, &users, &name));
    }
    // Debian's cron ignores names with a dot, which is how admins turn a job off.
    let is_debian = machine.read(Path::new("/etc/debian_version")).is_some();
    let list_active = |directory: &str| {
        let mut names = machine.list(Path::new(directory));
        names.retain(|name| {
            !(name.ends_with('~') || name.starts_with('.') || is_debian && name.contains('.'))
        });
        Vec::from_iter(names.into_iter().map(|name| Path::new(directory).join(name)))
    };
    for file in list_active("/etc/cron.d").into_iter().chain(["/etc/crontab".into()]) {
        schedules.extend(read_table(machine, &users, &file, /* owner */ None));
    }
    for directory in USER_TABLES.map(Path::new) {
        for name in machine.list(directory) {
            schedules.extend(read_table(machine, &users, &directory.join(&name), Some(&name)));
        }
    }
    let scripts = SCRIPT_DIRECTORIES.into_iter().flat_map(list_active).chain(["/etc/rc.local".into()]);
    for file in scripts.filter(|file| machine.is_executable(file)) {
        let (source, shell) = (Source::Script { file: file.display().to_string() }, users.log_in("root"));
        schedules.extend(machine.read(&file).map(|text| Schedule { source, shell, text }));
    }
    schedules
}

/// Content of `/etc/passwd`.
struct Users(String);

impl Users {
    fn find_home(&self, user: &str) -> &str {
        let entry = self.0.lines().find(|line| line.split(':').next() == Some(user));
        entry.and_then(|line| line.split(':').nth(5)).unwrap_or("/")
    }

    fn log_in(&self, user: &str) -> Shell {
        let mut shell = Shell::default();
        shell.set("HOME", self.find_home(user));
        shell.set("PWD", self.find_home(user));
        shell
    }
}

/// Reads a table of cron. Without an `owner`, each line names its user.
fn read_table(machine: &dyn Machine, users: &Users, file: &Path, owner: Option<&str>) -> Vec<Schedule> {
    let text = machine.read(file).unwrap_or_default();
    let mut variables = Vec::new();
    let mut schedules = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate().filter(|(_, line)| !line.starts_with('#')) {
        if let Some(assignment) = parse_assignment(line) {
            variables.push(assignment);
            continue;
        }
        let mut words = line.split_whitespace().skip(if line.starts_with('@') { 1 } else { 5 });
        let Some(user) = owner.or_else(|| words.next()) else { continue };
        let mut shell = users.log_in(user);
        for (name, value) in &variables {
            shell.set(name, value.trim_matches(['"', '\'']));
        }
        let source = Source::Cron { file: file.display().to_string(), line: index + 1 };
        schedules.push(Schedule { source, shell, text: Vec::from_iter(words).join(" ") });
    }
    schedules
}

/// Settings of a unit, from its file or from `systemctl show`. A key can have several lines.
struct Unit<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Unit<'a> {
    fn parse(text: &'a str) -> Self {
        Unit(text.lines().filter_map(|line| line.trim().split_once('=')).collect())
    }

    fn list(&self, keys: &[&str]) -> Vec<&'a str> {
        self.0.iter().filter(|(key, _)| keys.contains(key)).map(|(_, value)| *value).collect()
    }

    fn get(&self, key: &str) -> &'a str {
        self.list(&[key]).last().copied().unwrap_or_default()
    }

    fn starts_at_boot(&self) -> bool {
        self.get("UnitFileState") == "enabled" || !self.list(&["WantedBy", "RequiredBy"]).concat().is_empty()
    }

    /// Returns a script that does what the unit does.
    fn to_script(&self) -> String {
        let mut lines = Vec::from_iter(self.list(&["Environment"]).into_iter().map(str::to_owned));
        for value in self.list(&["EnvironmentFile", "EnvironmentFiles"]) {
            lines.extend(value.split(' ').next().map(|file| format!(". {}", file.trim_start_matches('-'))));
        }
        lines.push(format!("cd {}", self.get("WorkingDirectory").trim_start_matches(['-', '!'])));
        for value in self.list(&COMMAND_KEYS) {
            // systemctl shows `{ path=/bin/sh ; argv[]=/bin/sh -c true ; ignore_errors=no ; … }`.
            let shown =
                value.split_once("argv[]=").and_then(|(_, rest)| rest.split(" ; ignore_errors=").next());
            lines.push(shown.unwrap_or(value).trim_start_matches(['-', '+', '!']).to_owned());
        }
        lines.join("\n")
    }
}

fn list_units(users: &Users, shown: &str) -> Vec<Schedule> {
    let units = BTreeMap::from_iter(shown.split("\n\n").map(Unit::parse).map(|unit| (unit.get("Id"), unit)));
    let is_armed = |name: &&str| {
        units.get(name).is_some_and(|unit| unit.get("ActiveState") == "active" || unit.starts_at_boot())
    };
    let mut schedules = Vec::new();
    for (name, unit) in units.iter().filter(|(name, _)| name.ends_with(".service")) {
        let trigger = unit.get("TriggeredBy").split(' ').find(is_armed).map(str::to_owned);
        let is_running = unit.get("SubState") == "running" || unit.get("ActiveState") == "activating";
        if is_running || trigger.is_some() || unit.starts_at_boot() {
            let mut shell =
                users.log_in(Some(unit.get("User")).filter(|it| !it.is_empty()).unwrap_or("root"));
            shell.set("PWD", "/");
            let source = Source::Unit { name: (*name).to_owned(), user: None, trigger, is_running };
            schedules.push(Schedule { source, shell, text: unit.to_script() });
        }
    }
    schedules
}

/// Reads the enabled units of a user whose own systemd starts at boot. Asking that would need a login.
fn list_user_units(machine: &dyn Machine, users: &Users, user: &str) -> Vec<Schedule> {
    let home = users.find_home(user);
    let directory = PathBuf::from(home).join(".config/systemd/user");
    let mut schedules = Vec::new();
    for wants in machine.list(&directory).into_iter().filter(|name| name.ends_with(".wants")) {
        for enabled in machine.list(&directory.join(wants)) {
            let service = enabled.strip_suffix(".timer").map(|stem| format!("{stem}.service"));
            let (name, trigger) = match service {
                Some(service) => (service, Some(enabled)),
                None => (enabled, None),
            };
            let Some(file) = machine.read(&directory.join(&name)) else { continue };
            let text = Unit::parse(&file.replace("\\\n", " ").replace("%h", home)).to_script();
            let source = Source::Unit { name, user: Some(user.to_owned()), trigger, is_running: false };
            schedules.push(Schedule { source, shell: users.log_in(user), text });
        }
    }
    schedules
}
