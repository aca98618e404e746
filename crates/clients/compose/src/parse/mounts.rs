//! Parses `volumes` in the long form, and `tmpfs`. `normalise` has expanded short forms such as
//! `./data:/data` before.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use indexmap::IndexMap;
use wharf_model::{MAX_IMAGE_VOLUMES, Propagation, Submounts, keywords::Keyword};

use super::field::{Field, Object, parse_integer};
use super::is_valid_name;
use crate::model::{Mount, MountFrom, MountKind, Tmpfs, Volume};
use crate::report::Report;
use crate::schema::find_similar;

/// Mount flags that are accepted in `tmpfs` entries.
const TMPFS_FLAGS: &[&str] = &[
    "async",
    "atime",
    "defaults",
    "dev",
    "diratime",
    "dirsync",
    "exec",
    "noatime",
    "nodev",
    "nodiratime",
    "noexec",
    "norelatime",
    "nosuid",
    "relatime",
    "ro",
    "rw",
    "strictatime",
    "suid",
    "sync",
];

/// Permission bits with the sticky, set-user-id and set-group-id bits.
const MODE_RANGE: std::ops::RangeInclusive<i64> = 0..=0o7777;

/// Parses the mounts of a service. `targets` contains the mount points that the service already uses, and
/// `declared` the volumes of the project.
pub(super) fn parse_mounts(
    field: &Field<'_>,
    report: &mut Report,
    targets: &mut BTreeSet<String>,
    declared: &IndexMap<String, Volume>,
) -> Vec<Mount> {
    let mut mounts: Vec<Mount> = Vec::new();
    for item in field.parse_items(report) {
        let Some(object) = item.parse_object(report) else { continue };
        let Some(mount) = parse_mount(&item, &object, report) else { continue };
        if let MountKind::Volume { source: Some(source), .. } = &mount.kind {
            check_declared(&item, source, declared, report);
        }
        let earlier = mounts.iter_mut().find(|earlier| earlier.target == mount.target);
        // Of two entries in `volumes` with the same target, the later one wins. A target that another key
        // such as `tmpfs` uses is an error, which `reserve_target` reports.
        if let Some(earlier) = earlier {
            let hint = "remove one of them";
            item.warn(report, "replaces an earlier entry with the same target", hint);
            *earlier = mount;
            continue;
        }
        reserve_target(&item, &mount.target, targets, report);
        mounts.push(mount);
    }
    mounts
}

/// Parses the entries of `tmpfs`. `targets` contains the mount points that the service already uses.
pub(super) fn parse_tmpfs(
    field: &Field<'_>,
    report: &mut Report,
    targets: &mut BTreeSet<String>,
) -> Vec<Tmpfs> {
    let mut mounts = Vec::new();
    for item in field.parse_items(report) {
        let Some(mount) = item.parse_text(report).and_then(|text| parse_tmpfs_line(&item, &text, report))
        else {
            continue;
        };
        reserve_target(&item, &mount.target, targets, report);
        mounts.push(mount);
    }
    mounts
}

/// Parses `x-wharf-disposable`: paths of the image's `VOLUME` whose data need not be kept.
pub(super) fn parse_disposable_paths(field: &Field<'_>, report: &mut Report) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for item in field.parse_items(report) {
        let Some(path) = item.parse_text(report).map(|path| clean_path(&path)) else { continue };
        if check_target(&path).is_ok() {
            paths.insert(path);
        } else {
            item.error_hint(
                report,
                format!("{path:?} is not the absolute path of a directory in the container"),
                "name a path that the image declares with VOLUME, such as /var/cache/nginx",
            );
        }
    }
    if paths.len() > MAX_IMAGE_VOLUMES {
        field.error(report, format!("has more than {MAX_IMAGE_VOLUMES} paths"));
    }
    paths
}

fn check_declared(item: &Field<'_>, source: &str, declared: &IndexMap<String, Volume>, report: &mut Report) {
    if declared.contains_key(source) {
        return;
    }
    let hint = match find_similar(source, declared.keys().map(String::as_str)) {
        Some(near) => format!("did you mean {near:?}?"),
        None => format!("declare it at the top level: volumes: {{{source}: {{}}}}"),
    };
    item.error_hint(report, format_args!("the volume {source:?} is not declared"), hint);
}

/// Adds a mount point to `targets`, the mount points of the service. Reports an error if it is already in
/// use.
pub(super) fn reserve_target(
    field: &Field<'_>,
    target: &str,
    targets: &mut BTreeSet<String>,
    report: &mut Report,
) {
    if !targets.insert(target.trim_end_matches('/').to_owned()) {
        field.error(report, format_args!("another mount already has the target {target:?}"));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MountType {
    Bind,
    Volume,
    Tmpfs,
}

impl MountType {
    fn name(self) -> &'static str {
        match self {
            MountType::Bind => "bind",
            MountType::Volume => "volume",
            MountType::Tmpfs => "tmpfs",
        }
    }
}

/// Parses one entry of `volumes`. `object` is `item` as a mapping. Returns `None` if the entry is invalid or
/// is left out with a warning.
fn parse_mount(item: &Field<'_>, object: &Object<'_>, report: &mut Report) -> Option<Mount> {
    let Some(type_field) = object.field("type") else {
        return item.reject(report, "the key type is missing");
    };
    let name = type_field.parse_text(report)?;
    if name == "image" {
        let hint =
            "containers cannot mount images: copy the files into the service's own image, or into a volume";
        item.warn(report, "is left out", hint);
        return None;
    }
    if matches!(name.as_str(), "npipe" | "cluster") {
        return type_field.reject(report, format_args!("mounts of type {name} are not supported"));
    }
    let types = [("bind", MountType::Bind), ("volume", MountType::Volume), ("tmpfs", MountType::Tmpfs)];
    let mount_type = type_field.parse_choice(report, &types)?;
    // Each type has a section of options with the name of the type. The sections of other types are not used.
    for (section, _) in types.into_iter().filter(|(_, other)| *other != mount_type) {
        if let Some(field) = object.field(section).filter(|field| !field.is_empty_value()) {
            field.warn(report, "has no effect", format!("it does not apply to type: {}", mount_type.name()));
        }
    }
    let target = match object.field("target") {
        Some(field) => parse_target(&field, report),
        None => item.reject(report, "the key target is missing"),
    };
    let read_only = object.field("read_only").and_then(|field| field.parse_boolean(report)).unwrap_or(false);
    let from = object.field("x-wharf-from").and_then(|field| match mount_type {
        MountType::Bind => field.parse_choice(report, &MountFrom::KEYWORDS),
        MountType::Volume | MountType::Tmpfs => field.reject(report, "only applies to type: bind"),
    });
    let source = object.field("source");
    let kind = match mount_type {
        MountType::Bind => parse_bind(item, object, source, read_only, report),
        MountType::Volume => parse_volume(object, source, report),
        MountType::Tmpfs => parse_tmpfs_mount(object, source, report),
    };
    // All keys were parsed before the first `?`, so that each error is reported.
    Some(Mount { kind: kind?, target: target?, read_only, from })
}

fn parse_bind(
    item: &Field<'_>,
    object: &Object<'_>,
    source: Option<Field<'_>>,
    read_only: bool,
    report: &mut Report,
) -> Option<MountKind> {
    let Some(source) = source else {
        return item.reject(report, "the key source is missing");
    };
    // `normalise` has made the path absolute.
    let source = source.parse_non_empty_text(report)?;
    let options = object.field("bind").and_then(|field| field.parse_object(report));
    let option = |key: &str| options.as_ref().and_then(|options| options.field(key));
    // `recursive` controls the file systems that are mounted below the source.
    let recursive = option("recursive");
    let submounts = recursive.as_ref().and_then(|field| field.parse_choice(report, Submounts::KEYWORDS));
    if let Some(field) = &recursive
        && matches!(submounts, Some(Submounts::Writable | Submounts::ReadOnly))
        && !read_only
    {
        field.error(report, "only applies to a mount with read_only: true");
    }
    Some(MountKind::Bind {
        source,
        submounts: submounts.unwrap_or_default(),
        propagation: option("propagation")
            .and_then(|field| field.parse_choice(report, Propagation::KEYWORDS)),
        create_host_path: option("create_host_path")
            .and_then(|field| field.parse_boolean(report))
            .unwrap_or(true),
    })
}

fn parse_volume(object: &Object<'_>, source: Option<Field<'_>>, report: &mut Report) -> Option<MountKind> {
    let source = match source {
        None => None,
        Some(field) => match field.parse_text(report)? {
            name if name.is_empty() => None,
            name if is_valid_name(&name) => Some(name),
            name => {
                return field.reject(report, format_args!("{name:?} is not a valid volume name"));
            }
        },
    };
    let options = object.field("volume").and_then(|field| field.parse_object(report));
    let option = |key: &str| options.as_ref().and_then(|options| options.field(key));
    let nocopy = option("nocopy").and_then(|field| field.parse_boolean(report)).unwrap_or(false);
    let subpath = option("subpath").and_then(|field| parse_subpath(&field, report));
    if let (None, Some(field)) = (&source, option("subpath")) {
        field.error(report, "an anonymous volume is empty and has no directory to mount");
    }
    Some(MountKind::Volume { source, nocopy, subpath })
}

/// Parses a directory in a volume: a relative path without `..`.
fn parse_subpath(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let path = field.parse_non_empty_text(report)?;
    if path.starts_with('/') || path.contains('\0') || path.split('/').any(|part| part == "..") {
        return field.reject(report, format_args!("{path:?} must be a relative path without .."));
    }
    Some(path)
}

fn parse_tmpfs_mount(
    object: &Object<'_>,
    source: Option<Field<'_>>,
    report: &mut Report,
) -> Option<MountKind> {
    if let Some(source) = source {
        source.warn(report, "has no effect", "a tmpfs has no source");
    }
    let options = object.field("tmpfs").and_then(|field| field.parse_object(report));
    let option = |key: &str| options.as_ref().and_then(|options| options.field(key));
    Some(MountKind::Tmpfs {
        size: option("size").and_then(|field| field.parse_bytes(report)),
        mode: option("mode").and_then(|field| parse_mode(&field, report)),
    })
}

/// Parses permission bits. Quoted numbers and numbers that start with 0 are octal. Other numbers are decimal,
/// as in YAML and Compose, and cause a warning.
///
/// ```text
/// 0440, "440"    mode 0440
/// 440            mode 0670, with a warning
/// ```
pub(super) fn parse_mode(field: &Field<'_>, report: &mut Report) -> Option<u32> {
    let text = field.parse_text(report)?;
    let looks_decimal =
        text.len() > 1 && !text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit());
    let digits_as_octal =
        u32::from_str_radix(&text, 8).ok().filter(|mode| MODE_RANGE.contains(&i64::from(*mode)));
    if looks_decimal && field.is_quoted() && digits_as_octal.is_some() {
        return digits_as_octal;
    }
    let mode = field.parse_integer(report, MODE_RANGE).and_then(|mode| u32::try_from(mode).ok())?;
    if looks_decimal {
        let hint = match digits_as_octal {
            Some(_) => {
                format!("write 0{text} to use these digits as the mode, or 0{mode:o} to keep the value")
            }
            None => format!("write 0{mode:o}"),
        };
        let message = format!("{}: the decimal number {text} is the mode 0{mode:o}", field.path());
        report.warn(field.pos(), message, Some(hint));
    }
    Some(mode)
}

fn parse_target(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let path = clean_path(&field.parse_non_empty_text(report)?);
    match check_target(&path) {
        Ok(()) => Some(path),
        Err(message) => field.reject(report, message),
    }
}

/// Checks that a path in the container can be a mount point. It rejects `..`. A target in `volumes` may still
/// contain `..`, because `parse_target` resolves it before this check.
pub(super) fn check_target(path: &str) -> Result<()> {
    ensure!(path.starts_with('/'), "the target {path:?} is not an absolute path");
    if path.split('/').any(|part| part == "..") || path.contains('\0') {
        bail!("the target {path:?} must not contain .. or a NUL character");
    }
    if path.split('/').all(|part| part.is_empty() || part == ".") {
        bail!("cannot mount on /");
    }
    Ok(())
}

/// Removes `.`, `..`, and repeated and trailing slashes from an absolute path: `/a/../b//c/` becomes `/b/c`.
/// A relative path is not changed, so that `check_target` rejects it.
fn clean_path(path: &str) -> String {
    if path.starts_with('/') {
        format!("/{}", wharf_units::resolve_in_root("", path))
    } else {
        path.to_owned()
    }
}

/// Parses an entry of `tmpfs`, such as `/run:size=64m,noexec`.
fn parse_tmpfs_line(field: &Field<'_>, text: &str, report: &mut Report) -> Option<Tmpfs> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if let Err(message) = check_target(target) {
        return field.reject(report, message);
    }
    let mut tmpfs =
        Tmpfs { target: target.to_owned(), size: None, mode: None, uid: None, gid: None, flags: Vec::new() };
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match parse_tmpfs_option(&mut tmpfs, option) {
            Ok(true) => {}
            Ok(false) => {
                let message = format!("the option {option:?} has no effect");
                field.warn(
                    report,
                    &message,
                    "a tmpfs supports size, mode, uid, gid and flags such as noexec",
                );
            }
            Err(message) => field.error(report, message),
        }
    }
    Some(tmpfs)
}

/// Parses one option. Returns false if the option is unknown.
fn parse_tmpfs_option(tmpfs: &mut Tmpfs, option: &str) -> Result<bool> {
    let Some((key, value)) = option.split_once('=') else {
        let is_known = TMPFS_FLAGS.contains(&option);
        if is_known {
            tmpfs.flags.push(option.to_owned());
        }
        return Ok(is_known);
    };
    let number = || {
        let number = parse_integer(value).and_then(|number| u32::try_from(number).ok());
        number.with_context(|| format!("{option:?}: expected a whole number"))
    };
    match key {
        "size" => {
            tmpfs.size = Some(wharf_units::parse_bytes(value).with_context(|| format!("{option:?}"))?);
        }
        "mode" => {
            let mode =
                u32::from_str_radix(value, 8).ok().filter(|mode| MODE_RANGE.contains(&i64::from(*mode)));
            tmpfs.mode =
                Some(mode.with_context(|| format!("{option:?}: expected an octal mode such as 1777"))?);
        }
        "uid" => tmpfs.uid = Some(number()?),
        "gid" => tmpfs.gid = Some(number()?),
        _ => return Ok(false),
    }
    Ok(true)
}
