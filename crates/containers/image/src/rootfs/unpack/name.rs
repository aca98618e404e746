//! Splits and checks the names of archive entries.

/// Name of an archive entry, split into its directory and its last component.
pub(crate) struct EntryName {
    /// Path of the directory, without a leading slash. Empty for the root.
    pub(crate) directory: Vec<u8>,
    /// Last component of the path.
    pub(crate) file_name: Vec<u8>,
}

/// Splits a name. Drops empty components and `.`; a leading slash means the root. Returns none for the root
/// itself.
pub(crate) fn split_name(path: &[u8]) -> Result<Option<EntryName>, &'static str> {
    if path.contains(&0) {
        return Err("the name contains a NUL byte");
    }
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|b| *b == b'/') {
        match part {
            b"" | b"." => {}
            b".." => return Err("the name contains '..' and could leave the root"),
            part => parts.push(part),
        }
    }
    let Some(file_name) = parts.pop() else { return Ok(None) };
    Ok(Some(EntryName { directory: parts.join(&b'/'), file_name: file_name.to_vec() }))
}

/// Checks that a name is valid and cannot leave the root.
pub(crate) fn check_name(path: &[u8]) -> Result<(), &'static str> {
    split_name(path).map(drop)
}

/// Joins a path as in [`EntryName::directory`] and a file name.
pub(crate) fn join_name(directory: &[u8], file_name: &[u8]) -> Vec<u8> {
    if directory.is_empty() { file_name.to_vec() } else { [directory, b"/", file_name].concat() }
}
