//! Access control of `wharf console`: decides which requests are forwarded to a controller with the user's
//! credentials. It is needed because every program and every web page on this machine can reach the local
//! port.
//!
//! A link with a one-time code logs one browser in, which gets a cookie. Browsers send cookies to all ports
//! of a host, so this cookie is limited to a random path that other servers on this machine do not know.

use std::{io::Write, net::SocketAddr};

use http::{HeaderMap, Method, Uri, header};
use subtle::ConstantTimeEq;
use tempfile::NamedTempFile;
use tokio_util::sync::CancellationToken;

use crate::browser::open_browser;

const COOKIE_NAME: &str = "wharf-console";
/// Number of hexadecimal digits in the random path.
const PATH_DIGITS: usize = 12;

/// Secrets of one run of the command.
pub(super) struct Session {
    address: SocketAddr,
    /// One-time code in the link that logs the next browser in.
    code: String,
    /// Beginning of the paths of all pages, without its last slash.
    prefix: String,
    /// `NAME=SECRET` of each logged-in browser, and the token that its logout cancels.
    logins: Vec<(String, CancellationToken)>,
    /// Temporary HTML file that redirects to the first link. It is deleted when that link has been used.
    start_page: Option<NamedTempFile>,
}

/// Decision about a request.
#[derive(Debug)]
pub(super) enum Admission {
    /// The request goes to a controller, with this URI, which lacks the random prefix. Its WebSocket ends
    /// with the token.
    Forward(Uri, CancellationToken),
    /// The request has used up the code.
    LogIn {
        cookie: String,
        location: String,
    },
    /// The request has ended the login of its browser.
    LogOut,
    Refuse,
}

/// Returns 122 random bits from the operating system.
fn generate_secret() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

/// Compares in constant time, so that the duration reveals nothing about the secret.
fn is_same(sent: &str, secret: &str) -> bool {
    sent.as_bytes().ct_eq(secret.as_bytes()).into()
}

impl Session {
    pub(super) fn new(address: SocketAddr) -> Self {
        let prefix = format!("/{}", &generate_secret()[..PATH_DIGITS]);
        Session { address, code: generate_secret(), prefix, logins: Vec::new(), start_page: None }
    }

    /// Returns the link that logs the next browser in.
    pub(super) fn create_link(&self) -> String {
        format!("http://{}/login?{}", self.address, self.code)
    }

    /// Opens the login link in the browser. Other users of the machine can read the arguments of a process,
    /// so the browser is given a private HTML file that redirects to the link.
    pub(super) fn open_in_browser(&mut self) {
        // The browsers of Ubuntu can read neither /tmp nor hidden directories.
        let directory = std::env::home_dir().unwrap_or_else(std::env::temp_dir);
        let written = tempfile::Builder::new()
            .prefix("wharf-console-")
            .suffix(".html")
            .tempfile_in(&directory)
            .and_then(|mut file| {
                writeln!(
                    file,
                    r#"<!DOCTYPE html><title>Wharf</title><meta http-equiv="refresh" content="0; url={}">"#,
                    self.create_link()
                )?;
                Ok(file)
            });
        match written {
            Ok(file) => open_browser(&self.start_page.insert(file).path().to_string_lossy()),
            Err(error) => {
                eprintln!("cannot write a file in {}: {error}; open the link yourself", directory.display());
            }
        }
    }

    /// Decides about a request. `/login?CODE` with the current code logs the browser in, and replaces the
    /// code. Any other request needs both the random path and the cookie.
    pub(super) fn admit(&mut self, method: &Method, uri: &Uri, headers: &HeaderMap) -> Admission {
        if uri.path() == "/login" && is_same(uri.query().unwrap_or_default(), &self.code) {
            self.code = generate_secret();
            self.start_page = None;
            let secret = format!("{COOKIE_NAME}={}", generate_secret());
            // With `SameSite=Strict`, the login would fail if the user clicks the link in a terminal that is
            // itself a web page. `Lax` is safe, because requests for pages change nothing.
            let cookie = format!("{secret}; Path={}/; HttpOnly; SameSite=Lax", self.prefix);
            self.logins.push((secret, CancellationToken::new()));
            return Admission::LogIn { cookie, location: format!("{}/", self.prefix) };
        }
        let login = self.logins.iter().position(|(secret, _)| {
            let mut lines = headers
                .get_all(header::COOKIE)
                .into_iter()
                .map(|line| String::from_utf8_lossy(line.as_bytes()));
            lines.any(|line| line.split(';').any(|cookie| is_same(cookie.trim(), secret)))
        });
        let rest = uri.path_and_query().and_then(|target| target.as_str().strip_prefix(&self.prefix));
        match (login, rest) {
            (Some(index), Some("/logout")) if method == Method::POST => {
                self.logins.swap_remove(index).1.cancel();
                Admission::LogOut
            }
            (Some(index), Some(rest)) if rest.starts_with('/') => {
                let logout = self.logins[index].1.clone();
                rest.parse().map_or(Admission::Refuse, |uri| Admission::Forward(uri, logout))
            }
            _ => Admission::Refuse,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_logs_in_once_and_pages_need_its_cookie() {
        let mut session = Session::new(([127, 0, 0, 1], 7481).into());
        let link = session.create_link();
        let mut request = |target: &str, cookie: &str| {
            let method = if target.ends_with("/logout") { Method::POST } else { Method::GET };
            session.admit(
                &method,
                &target.parse().unwrap(),
                &[(header::COOKIE, cookie.parse().unwrap())].into_iter().collect(),
            )
        };
        assert!(matches!(request("/login?", ""), Admission::Refuse));
        let Admission::LogIn { cookie, location } = request(&link, "") else { panic!("the link is refused") };
        assert!(matches!(request(&link, ""), Admission::Refuse));
        assert!(cookie.contains(&format!("Path={location};")) && !link.contains(location.trim_matches('/')));
        let page = format!("{location}stack?name=shop");
        let cookie = cookie.split(';').next().unwrap();
        let Admission::Forward(uri, logout) = request(&page, &format!("a=b; {cookie}")) else {
            panic!("the page is refused")
        };
        assert_eq!(uri, Uri::from_static("/stack?name=shop"));
        for (target, cookie) in [(&*page, ""), (&page, &cookie[..cookie.len() - 1]), ("/stack", cookie)] {
            assert!(matches!(request(target, cookie), Admission::Refuse));
        }
        assert!(matches!(request(&format!("{location}logout"), cookie), Admission::LogOut));
        assert!(logout.is_cancelled() && matches!(request(&page, cookie), Admission::Refuse));
    }
}
