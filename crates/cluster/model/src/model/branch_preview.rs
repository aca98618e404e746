//! Names for branch previews. A Git source can deploy each branch as a stack of its own. For the source
//! `shop` and the branch `login`, the stack is `shop-preview-login`, and its host names begin with
//! `preview-login.`. The part `login` is called the preview's label.

/// Separates the name of the source from the label in the name of a preview's stack. It is unusual enough
/// that a preview rarely gets the name, and so the leftover volumes, of an ordinary stack.
pub const PREVIEW_MARK: &str = "-preview-";

/// Returns the part of a preview's name that stands for its branch, or `None` for the main stack.
#[must_use]
pub fn find_preview_label<'a>(source: &str, stack: &'a str) -> Option<&'a str> {
    stack.strip_prefix(source)?.strip_prefix(PREVIEW_MARK)
}

/// Returns the text that a preview puts before the host names of the main stack. If the prefix were only the
/// label, a branch named `api` would get the requests for api.example.org.
pub fn format_host_prefix(label: &str) -> String {
    format!("preview-{label}.")
}
