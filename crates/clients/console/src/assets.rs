//! Styles, scripts and the icon, which are part of the program.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::LazyLock,
};

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Name, media type and content of each file.
const ASSETS: [(&str, &str, &str); 9] = [
    ("console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("console.js", SCRIPT, include_str!("../assets/console.js")),
    ("editor.js", SCRIPT, include_str!("../assets/editor.js")),
    ("graphs.js", SCRIPT, include_str!("../assets/graphs.js")),
    ("login.js", SCRIPT, include_str!("../assets/login.js")),
    ("logs.js", SCRIPT, include_str!("../assets/logs.js")),
    ("shell.js", SCRIPT, include_str!("../assets/shell.js")),
    ("tables.js", SCRIPT, include_str!("../assets/tables.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

/// Hash of all files. It is part of their addresses, so browsers can keep them until an upgrade.
static VERSION: LazyLock<u64> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    ASSETS.hash(&mut hasher);
    hasher.finish()
});

/// Returns the media type and the content of a file.
pub(crate) fn find_asset(name: &str) -> Option<(&'static str, &'static str)> {
    ASSETS
        .into_iter()
        .find(|(known, ..)| *known == name)
        .map(|(_, media_type, content)| (media_type, content))
}

pub(crate) fn link_asset(name: &str) -> String {
    format!("{name}?{:x}", *VERSION)
}
