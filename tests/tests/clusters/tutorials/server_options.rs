//! Generates `docs/servers.md` from the help of the servers.

use std::process::Command;
use wharf_tests::program_directory;

const INTRODUCTION: &str = "# Options of the servers

<!-- Generated from the help of the programs. UPDATE_EXPECT=1 rewrites this page in the test of the guides. -->

You need these options to [install a cluster by hand](install.md), or to change a default. An option with `env:` can
also be set by that environment variable. Each subcommand has its own `--help`.
";

#[test]
fn the_manual_lists_the_options_of_the_servers() {
    let mut page = INTRODUCTION.to_owned();
    for program in ["wharf-controller", "wharf-agent", "wharf-registry"] {
        // The help shows the values of variables, and follows `COLUMNS`.
        let mut command = Command::new(program_directory().join(program));
        let output = command.arg("--help").env_clear().output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let help = String::from_utf8(output.stdout).unwrap();
        let lines = Vec::from_iter(help.lines().map(str::trim_end));
        page += &format!("\n## `{program}`\n\n```text\n{}\n```\n", lines.join("\n"));
    }
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/servers.md")].assert_eq(&page);
}
