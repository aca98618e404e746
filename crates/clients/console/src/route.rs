//! Addresses of pages. All are in one directory, and links are relative, so that `wharf console` can serve
//! them under any path.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Characters that are encoded in the values of a query.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// Parameters of a query or a form.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    pub(crate) fn parse(text: &[u8]) -> Self {
        Fields(form_urlencoded::parse(text).into_owned().collect())
    }

    pub(crate) fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        Fields(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    /// Returns the first value, or an empty text.
    pub(crate) fn get(&self, name: &'static str) -> &str {
        self.list(name).next().unwrap_or_default()
    }

    pub(crate) fn list(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn encode(&self) -> String {
        form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.0).finish()
    }
}

/// Page with its parameters.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    /// Path without its slash; empty for the start page.
    pub(crate) page: String,
    pub(crate) query: Fields,
}

impl Route {
    pub(crate) fn from_uri(uri: &http::Uri) -> Self {
        let page = uri.path().strip_prefix('/').unwrap_or(uri.path()).to_owned();
        Route { page, query: Fields::parse(uri.query().unwrap_or_default().as_bytes()) }
    }
}

/// Returns the address of a page with one parameter.
pub(crate) fn link(page: &'static str, parameter: &'static str, value: &str) -> String {
    format!("{page}?{parameter}={}", utf8_percent_encode(value, ENCODED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_parameter() {
        let name = "shop/a&b=c #+é";
        let route = Route::from_uri(&format!("/{}", link("service", "name", name)).parse().unwrap());
        assert_eq!((route.page.as_str(), route.query.get("name")), ("service", name));
    }
}
