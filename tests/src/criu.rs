//! The program CRIU for the agents of a test, with a way to interrupt its runs.

use crate::wait_for;
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
};
use tempfile::TempDir;

/// Directory with a script that calls CRIU.
#[derive(Debug)]
pub struct Criu {
    directory: TempDir,
}

impl Criu {
    /// Creates the script.
    ///
    /// # Panics
    /// If CRIU was not unpacked.
    #[must_use]
    pub fn install() -> Self {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/criu/criu");
        assert!(program.exists(), "deploy/test all creates {}", program.display());
        let directory = tempfile::tempdir().expect("a directory can be created");
        let script = directory.path().join("criu");
        let flags = directory.path().display();
        let program = program.display();
        let text = format!(
            r#"#!/bin/sh
if [ -e "{flags}/fail-$1" ]; then status=1; else "{program}" "$@" || exit; fi
while [ -e "{flags}/hold-$1" ]; do touch "{flags}/held"; sleep 0.05; done
exit ${{status:-0}}
"#
        );
        fs::write(&script, text).expect("a file can be written");
        fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("a mode can be set");
        Criu { directory }
    }

    /// Returns a `PATH` in which agents find the script.
    #[must_use]
    pub fn search_path(&self) -> String {
        format!("{}:{}", self.directory.path().display(), std::env::var("PATH").unwrap_or_default())
    }

    /// Makes each run of CRIU with this action (`cpuinfo`, `dump`, `restore`) fail, until [`Criu::reset`].
    pub fn fail(&self, action: &str) {
        self.set_flag(&format!("fail-{action}"));
    }

    /// Keeps each run of CRIU with this action from ending, until [`Criu::reset`].
    pub fn hold(&self, action: &str) {
        self.set_flag(&format!("hold-{action}"));
    }

    /// Waits until a run is held. It has done its work, unless it is to fail.
    pub fn wait_until_held(&self) {
        wait_for("CRIU has run", 120, || self.directory.path().join("held").exists().then_some(()));
    }

    /// Lets CRIU work as usual.
    pub fn reset(&self) {
        self.remove_flags("fail");
        self.release();
    }

    /// Lets the runs end that are held.
    pub fn release(&self) {
        self.remove_flags("hold");
    }

    fn remove_flags(&self, kind: &str) {
        for action in ["cpuinfo", "dump", "restore"] {
            // Most flags are not set.
            let _ = fs::remove_file(self.directory.path().join(format!("{kind}-{action}")));
        }
    }

    fn set_flag(&self, flag: &str) {
        // It exists if an earlier run was held.
        let _ = fs::remove_file(self.directory.path().join("held"));
        fs::write(self.directory.path().join(flag), "").expect("a file can be written");
    }
}
