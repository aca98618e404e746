//! Determines whether this node can run programs for a platform, natively or through an emulator.
//!
//! Emulators such as QEMU are registered with the kernel's binfmt_misc. Each registration is a text file,
//! whose `magic` line contains the first bytes of the programs that the emulator runs. These bytes are an ELF
//! header, which identifies the architecture.

use std::fs;
use std::path::Path;

use anyhow::{Result, anyhow};
use wharf_image::Platform;

/// Directory with one file for each emulator, and the state of the feature.
pub(super) const EMULATORS_DIRECTORY: &str = "/proc/sys/fs/binfmt_misc";
/// First bytes of ELF files.
const ELF: [u8; 4] = *b"\x7fELF";
/// Architectures by the class, the byte order and the machine number in ELF files. The class is 1 for 32
/// bits, and 2 for 64 bits. The byte order is 1 if the lowest byte comes first, and 2 otherwise.
const MACHINES: [(u8, u8, u16, &str); 10] = [
    (1, 1, 3, "386"),
    (2, 1, 62, "amd64"),
    (1, 1, 40, "arm"),
    (2, 1, 183, "arm64"),
    (2, 1, 243, "riscv64"),
    (2, 1, 21, "ppc64le"),
    (2, 2, 22, "s390x"),
    (2, 1, 258, "loong64"),
    (2, 1, 8, "mips64le"),
    (2, 2, 8, "mips64"),
];

/// Emulator that the kernel starts for programs of another architecture.
#[derive(Debug, PartialEq, Eq)]
struct Emulator {
    architecture: &'static str,
    /// Set if the kernel opened the emulator's binary at its registration (flag F). Only then does it work in
    /// containers, whose file systems do not contain the binary.
    is_open: bool,
}

/// Checks that this node can run programs for a platform. `directory` is usually [`EMULATORS_DIRECTORY`].
pub(super) fn check_platform(platform: &Platform, directory: &Path) -> Result<()> {
    let host = Platform::host();
    // No emulator is needed in two cases:
    // * The architecture is the node's own. Its variant is not checked, because a newer variant may run, too.
    // * `match_score` knows that every such node can run the platform, such as 386 on amd64.
    let is_native = platform.os == host.os && platform.architecture == host.architecture;
    if is_native || host.match_score(platform).is_some() {
        return Ok(());
    }
    let emulators = read_emulators(directory);
    let is_suitable =
        |emulator: &Emulator| platform.os == "linux" && emulator.architecture == platform.architecture;
    if emulators.iter().any(|emulator| is_suitable(emulator) && emulator.is_open) {
        return Ok(());
    }
    if emulators.iter().any(is_suitable) {
        return Err(anyhow!(
            "containers on this node cannot use its emulator for {platform}: register it with the flag F, as the \
         package qemu-user-static does"
        ));
    }
    Err(anyhow!(
        "this node ({host}) cannot run programs for {platform}: install an emulator there, for example with apt-get \
         install qemu-user-static; or select a node with this platform with --node; or start the stage with FROM \
         --platform=$BUILDPLATFORM, and compile for $TARGETPLATFORM"
    ))
}

/// Returns the emulators that the kernel uses. There are none if the directory does not exist.
fn read_emulators(directory: &Path) -> Vec<Emulator> {
    let read = |name: &Path| fs::read_to_string(name).unwrap_or_default();
    if read(&directory.join("status")).trim() != "enabled" {
        return Vec::new();
    }
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| parse_emulator(&read(&entry.path()))).collect()
}

/// Parses the file of one emulator. Returns `None` if it is disabled, or not for ELF programs of a known
/// architecture.
///
/// ```text
/// enabled
/// interpreter /usr/bin/qemu-aarch64-static
/// flags: OCF
/// offset 0
/// magic 7f454c460201010000000000000000000200b700
/// ```
fn parse_emulator(text: &str) -> Option<Emulator> {
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let magic = hex::decode(field("magic ")?).ok()?;
    // Class and byte order are at positions 4 and 5 of an ELF file, and the machine at 18 and 19.
    let class = *magic.get(4)?;
    let order = *magic.get(5)?;
    let machine = [*magic.get(18)?, *magic.get(19)?];
    let machine = if order == 2 { u16::from_be_bytes(machine) } else { u16::from_le_bytes(machine) };
    let is_usable =
        text.lines().next() == Some("enabled") && field("offset ") == Some("0") && magic.starts_with(&ELF);
    let (.., architecture) = *MACHINES.iter().find(|(known_class, known_order, known_machine, _)| {
        (*known_class, *known_order, *known_machine) == (class, order, machine)
    })?;
    let is_open = field("flags:").is_some_and(|flags| flags.contains('F'));
    is_usable.then_some(Emulator { architecture, is_open })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes an emulator as the kernel does.
    fn description(machine: &str, flags: &str) -> String {
        let magic = format!("7f454c460201010000000000000000000200{machine}");
        let mask = "ffffffffffffff00fffffffffffffffffeffffff";
        format!("enabled\ninterpreter /usr/bin/qemu\nflags: {flags}\noffset 0\nmagic {magic}\nmask {mask}\n")
    }

    #[test]
    fn platforms_need_an_emulator_that_containers_can_use() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        let check = |platform: &str| check_platform(&platform.parse().unwrap(), directory.path());
        // Neither of these is the platform of the machine that runs the tests.
        let first = "linux/riscv64";
        let second = "linux/loong64";
        check(&Platform::host().to_string()).unwrap();
        assert!(check(first).unwrap_err().to_string().contains("linux/riscv64: install an emulator"));
        write("status", "enabled\n");
        // The machine numbers of both platforms (243 and 258) in hexadecimal digits, lowest byte first.
        write("qemu-riscv64", &description("f300", "POCF"));
        write("qemu-loongarch64", &description("0201", ""));
        write("python3.11", "enabled\ninterpreter /usr/bin/python3.11\nflags: F\noffset 0\nmagic a70d0d0a\n");
        check(first).unwrap();
        assert!(check(second).unwrap_err().to_string().contains("flag F"));
        assert!(check("linux/s390x").is_err() && check("windows/riscv64").is_err());
        write("qemu-riscv64", &description("f300", "F").replace("enabled", "disabled"));
        assert!(check(first).is_err());
        write("qemu-riscv64", &description("f300", "F"));
        write("status", "disabled\n");
        assert!(check(first).is_err());
    }

    #[test]
    fn big_endian_machines_are_recognised() {
        let magic = "7f454c4602020100000000000000000000020016";
        let text = format!("enabled\ninterpreter /usr/bin/qemu-s390x\nflags: F\noffset 0\nmagic {magic}\n");
        assert_eq!(parse_emulator(&text), Some(Emulator { architecture: "s390x", is_open: true }));
        assert_eq!(parse_emulator("enabled\nmagic 7f4\n"), None);
    }
}
