//! Names of the stacks and hosts of branch previews.

/// Text between the names of a source and of a branch. Other stacks, whose volumes may be left, rarely have
/// it.
pub const PREVIEW_MARK: &str = "-preview-";

/// Returns the part of a preview's name that stands for its branch, or `None` for the main stack.
#[must_use]
pub fn find_preview_label<'a>(source: &str, stack: &'a str) -> Option<&'a str> {
    stack.strip_prefix(source)?.strip_prefix(PREVIEW_MARK)
}

/// With the name of the branch alone, `api` would get the requests for api.example.org.
pub(crate) fn name_host_prefix(label: &str) -> String {
    format!("preview-{label}.")
}
