//! Builds the requests that set the status of a commit at a *forge* (GitHub, GitLab, Gitea or Bitbucket), and
//! reads their responses, without I/O. `Repository::find` derives the kind of forge and its address from the
//! clone URL.

use anyhow::{Context, Result};
use reqwest::{StatusCode, Url};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use wharf_units::text::clean_output_line;

use wharf_leader::sources::{Remote, Scheme};
use wharf_model::{DeploymentState, SourceSpec};

/// Longest reason of a forge that users see, in characters.
const MAX_REASON_LENGTH: usize = 200;

/// Kind of an API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Forge {
    GitHub,
    GitLab,
    Gitea,
    BitbucketCloud,
    BitbucketDataCenter,
}

/// Result of a deployment, as far as forges distinguish it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Pending,
    Success,
    Failure,
    Cancelled,
}

/// Repository at a forge.
#[derive(Debug)]
pub(super) struct Repository {
    forge: Forge,
    /// Address of the forge's pages, without a final slash.
    site: String,
    /// Path of the repository within the forge.
    path: String,
}

/// Status of one stack at one commit.
pub(super) struct CommitStatus<'a> {
    pub(super) stack: &'a str,
    pub(super) commit: &'a str,
    /// Full name of the branch or tag.
    pub(super) reference: &'a str,
    pub(super) state: DeploymentState,
    /// Page with details.
    pub(super) link: Option<String>,
}

impl CommitStatus<'_> {
    fn format_status_context(&self) -> String {
        format!("wharf/{}", self.stack)
    }
}

impl Repository {
    /// Finds the forge of a source. For example, `https://git.example.org/gitea/shop/web.git` has the site
    /// `https://git.example.org/gitea` and the path `shop/web`.
    ///
    /// # Errors
    /// If the clone URL is invalid, or if neither the source's settings nor the name of its server tell the
    /// kind of forge.
    pub(super) fn find(spec: &SourceSpec) -> Result<Self> {
        let remote = Remote::parse(&spec.url)?;
        let host = match remote.host.as_str() {
            // These names only serve SSH at port 443. The forge itself is at the parent domain.
            "ssh.github.com" | "altssh.gitlab.com" | "altssh.bitbucket.org" => {
                remote.host.split_once('.').map_or("", |(_, domain)| domain)
            }
            host => host,
        };
        let forge = identify_forge(spec, host)?;
        let full_path = remote.path.trim_matches('/').trim_end_matches(".git");
        // The path of a repository is `OWNER/NAME`, and anything before it is the directory in which the
        // forge is installed. Only GitLab has nested groups, so its whole path counts.
        let start = if forge == Forge::GitLab {
            0
        } else {
            full_path.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at)
        };
        let (directory, path) = full_path.split_at(start);
        let site = locate_site(spec, &remote, host, directory);
        // If GitLab is installed in a directory, only `--forge-url` can tell that, as in
        // `https://host/gitlab`. An HTTP clone URL begins with this directory too, so remove it from the
        // path.
        let gitlab_directory = if forge == Forge::GitLab && remote.scheme != Scheme::Ssh {
            // The parts are `https:`, an empty one, the host, and the directory.
            site.splitn(4, '/').nth(3)
        } else {
            None
        };
        let path =
            gitlab_directory.and_then(|prefix| path.strip_prefix(prefix)?.strip_prefix('/')).unwrap_or(path);
        Ok(Repository { forge, path: path.trim_start_matches('/').to_owned(), site })
    }

    /// Returns the address that lists the earlier statuses of a stack at a commit, if the next status depends
    /// on them.
    ///
    /// # Errors
    /// If the address is invalid.
    pub(super) fn locate_earlier_statuses(&self, status: &CommitStatus<'_>) -> Result<Option<Url>> {
        if self.forge != Forge::GitLab {
            return Ok(None);
        }
        let mut url = parse_url(&format!(
            "{}/repository/commits/{}/statuses",
            self.locate_gitlab_project(),
            status.commit
        ))?;
        url.query_pairs_mut()
            .append_pair("name", &status.format_status_context())
            .append_pair("per_page", "100");
        Ok(Some(url))
    }

    fn locate_gitlab_project(&self) -> String {
        format!("{}/api/v4/projects/{}", self.site, self.path.replace('/', "%2F"))
    }

    /// Returns the address and the body of the POST request that sets a status. `earlier` is the list of
    /// earlier statuses, or null.
    ///
    /// # Errors
    /// If the address is invalid.
    pub(super) fn build_request(&self, status: &CommitStatus<'_>, earlier: &Value) -> Result<(Url, Value)> {
        let Repository { forge, site, path } = self;
        let commit = status.commit;
        let url = match forge {
            Forge::GitHub => match site.as_str() {
                "https://github.com" | "https://api.github.com" => {
                    format!("https://api.github.com/repos/{path}/statuses/{commit}")
                }
                _ => format!("{site}/api/v3/repos/{path}/statuses/{commit}"),
            },
            Forge::GitLab => format!("{}/statuses/{commit}", self.locate_gitlab_project()),
            Forge::Gitea => format!("{site}/api/v1/repos/{path}/statuses/{commit}"),
            Forge::BitbucketCloud => {
                let api = site.replace("//bitbucket.org", "//api.bitbucket.org");
                format!("{api}/2.0/repositories/{path}/commit/{commit}/statuses/build")
            }
            Forge::BitbucketDataCenter => {
                format!(
                    "{site}/rest/api/latest/projects/{}/commits/{commit}/builds",
                    path.replace('/', "/repos/")
                )
            }
        };
        let (outcome, description) = describe(status.state);
        let state = format_outcome(*forge, outcome);
        let context = status.format_status_context();
        let mut body = json!({ "state": state, "description": description });
        if matches!(forge, Forge::BitbucketCloud | Forge::BitbucketDataCenter) {
            // A key has at most 40 characters, and a link is required.
            body["key"] = hex::encode(&digest(&SHA256, context.as_bytes()).as_ref()[..20]).into();
            body["name"] = context.into();
            body["url"] = status.link.as_deref().unwrap_or(site).into();
        } else {
            body["context"] = context.into();
            if let Some(link) = &status.link {
                body["target_url"] = link.as_str().into();
            }
        }
        if *forge == Forge::GitLab {
            choose_pipeline(&mut body, status.reference, earlier);
        }
        Ok((parse_url(&url)?, body))
    }

    /// Returns whether a refusal with this reason means that the commit has the status already.
    pub(super) fn is_repetition(&self, response: StatusCode, reason: &str) -> bool {
        // GitLab has no code for this, and answers invalid statuses with 400, too.
        self.forge == Forge::GitLab
            && response == StatusCode::BAD_REQUEST
            && reason.contains("Cannot transition status via :run from :running")
    }
}

/// Returns the kind of forge that the source's setting `--forge` names, or else the one in the name of its
/// host.
fn identify_forge(spec: &SourceSpec, host: &str) -> Result<Forge> {
    let name = if spec.forge.is_empty() { host } else { spec.forge.as_str() };
    let bitbucket = if host == "bitbucket.org" { Forge::BitbucketCloud } else { Forge::BitbucketDataCenter };
    let words = [
        ("github", Forge::GitHub),
        ("gitlab", Forge::GitLab),
        ("gitea", Forge::Gitea),
        ("forgejo", Forge::Gitea),
        ("codeberg", Forge::Gitea),
        ("bitbucket", bitbucket),
    ];
    let (_, forge) = words.into_iter().find(|(word, _)| name.contains(*word)).with_context(|| {
        format!("the name {host} does not tell which kind of forge it is; set the source's --forge")
    })?;
    Ok(forge)
}

/// Returns the address of the forge's pages. `directory` is the part of the clone URL's path before the
/// repository.
fn locate_site(spec: &SourceSpec, remote: &Remote, host: &str, directory: &str) -> String {
    if !spec.forge_url.is_empty() {
        // Users may give the address of the API instead.
        let url = spec.forge_url.trim_end_matches('/');
        let apis = ["/api/v1", "/api/v3", "/api/v4", "/2.0", "/rest/api/latest"];
        return apis.iter().find_map(|api| url.strip_suffix(*api)).unwrap_or(url).to_owned();
    }
    match remote.scheme {
        // An IPv6 address needs brackets.
        Scheme::Ssh if host.contains(':') => format!("https://[{host}]"),
        Scheme::Ssh => format!("https://{host}"),
        Scheme::Http | Scheme::Https => {
            // Bitbucket Data Center has `/scm` only in its clone URLs.
            let directory = format!("/{directory}");
            let directory = directory.strip_suffix("/scm").unwrap_or(&directory).to_owned();
            Remote { path: directory, ..remote.clone() }.to_string().trim_end_matches('/').to_owned()
        }
    }
}

fn parse_url(text: &str) -> Result<Url> {
    Url::parse(text).context("the forge's address is invalid; correct --forge-url")
}

/// Adds to the body of a status which GitLab pipeline it belongs to. By default, GitLab takes the newest
/// pipeline of the commit, which is wrong in two cases:
///
/// * An `earlier` status is still running. It can only be ended in its own pipeline.
/// * The newest pipeline belongs to a merge request. It must not fail because the deployment of a branch
///   fails.
fn choose_pipeline(body: &mut Value, reference: &str, earlier: &Value) {
    let is_running = |known: &&Value| known["status"] == "running" && known["pipeline_id"].is_u64();
    match earlier.as_array().into_iter().flatten().find(is_running) {
        Some(running) => {
            body["ref"] = running["ref"].clone();
            body["pipeline_id"] = running["pipeline_id"].clone();
        }
        // `refs/heads/main` becomes `main`.
        None => body["ref"] = reference.splitn(3, '/').last().into(),
    }
}

/// Returns the reason in the body of a refusal as one line without the token; empty if there is none.
pub(super) fn read_reason(body: &Value, token: &str) -> String {
    // The last two are the error fields of Bitbucket Cloud and Data Center.
    let places = [&body["message"], &body["error"]["message"], &body["errors"][0]["message"]];
    let reason = match places.into_iter().find(|place| !place.is_null()) {
        Some(Value::String(text)) => text.clone(),
        // GitLab lists the invalid fields.
        Some(fields) => fields.to_string(),
        None => String::new(),
    };
    // A token can have the form `EMAIL:TOKEN`.
    let secret = token.rsplit(':').next().unwrap_or(token);
    let reason = if secret.is_empty() { reason } else { reason.replace(secret, "TOKEN") };
    clean_output_line(&reason).chars().take(MAX_REASON_LENGTH).collect()
}

/// Returns what the forge shows. The reason of a failure is left out, because a repository can be public.
fn describe(state: DeploymentState) -> (Outcome, &'static str) {
    match state {
        DeploymentState::Preparing => (Outcome::Pending, "Preparing the deployment"),
        DeploymentState::Waiting => (Outcome::Pending, "Waiting for approval"),
        DeploymentState::Deploying => (Outcome::Pending, "Deploying"),
        DeploymentState::Deployed => (Outcome::Success, "Deployed"),
        DeploymentState::Unchanged => (Outcome::Success, "Changes nothing in this stack"),
        DeploymentState::Failed => (Outcome::Failure, "Failed; wharf source show has the reason"),
        DeploymentState::RolledBack => (Outcome::Failure, "Rolled back; wharf source show has the reason"),
        DeploymentState::Superseded => (Outcome::Cancelled, "Replaced by a newer deployment"),
    }
}

fn format_outcome(forge: Forge, outcome: Outcome) -> &'static str {
    let [pending, success, failure, cancelled] = match forge {
        Forge::GitHub => ["pending", "success", "failure", "error"],
        Forge::Gitea => ["pending", "success", "failure", "warning"],
        // GitLab's `pending` cannot follow `running`.
        Forge::GitLab => ["running", "success", "failed", "canceled"],
        Forge::BitbucketCloud => ["INPROGRESS", "SUCCESSFUL", "FAILED", "STOPPED"],
        // Older versions know only three states.
        Forge::BitbucketDataCenter => ["INPROGRESS", "SUCCESSFUL", "FAILED", "FAILED"],
    };
    match outcome {
        Outcome::Pending => pending,
        Outcome::Success => success,
        Outcome::Failure => failure,
        Outcome::Cancelled => cancelled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(url: &str, forge: &str, forge_url: &str) -> Result<Repository> {
        let url = url.to_owned();
        let forge = forge.to_owned();
        let forge_url = forge_url.to_owned();
        Repository::find(&SourceSpec { url, forge, forge_url, ..SourceSpec::default() })
    }

    #[test]
    fn each_forge_gets_its_own_address_and_words() {
        let status = CommitStatus {
            stack: "shop",
            commit: "1a",
            reference: "refs/heads/main",
            state: DeploymentState::RolledBack,
            link: None,
        };
        for (settings, expected) in [
            ("git@github.com:a/b.git", "https://api.github.com/repos/a/b/statuses/1a failure"),
            ("ssh://git@ssh.github.com:443/a/b", "https://api.github.com/repos/a/b/statuses/1a failure"),
            ("https://x.test/a/b/ github", "https://x.test/api/v3/repos/a/b/statuses/1a failure"),
            ("git@gitlab.com:a/b/c.git", "https://gitlab.com/api/v4/projects/a%2Fb%2Fc/statuses/1a failed"),
            (
                "https://x.test/lab/a/b gitlab https://x.test/lab/api/v4/",
                "https://x.test/lab/api/v4/projects/a%2Fb/statuses/1a failed",
            ),
            (
                "http://gitea.test:3000/git/a/b.git",
                "http://gitea.test:3000/git/api/v1/repos/a/b/statuses/1a failure",
            ),
            (
                "ssh://git@x.test:2222/a/b gitea http://y.test",
                "http://y.test/api/v1/repos/a/b/statuses/1a failure",
            ),
            (
                "git@bitbucket.org:a/b.git",
                "https://api.bitbucket.org/2.0/repositories/a/b/commit/1a/statuses/build FAILED",
            ),
            (
                "https://bitbucket.test/scm/a/b.git",
                "https://bitbucket.test/rest/api/latest/projects/a/repos/b/commits/1a/builds FAILED",
            ),
        ] {
            let word = |index: usize| settings.split(' ').nth(index).unwrap_or_default();
            let (url, body) =
                find(word(0), word(1), word(2)).unwrap().build_request(&status, &Value::Null).unwrap();
            assert_eq!(format!("{url} {}", body["state"].as_str().unwrap()), expected);
            match body["key"].as_str() {
                Some(key) => {
                    assert!(key.len() == 40 && body["url"].is_string() && body["name"] == "wharf/shop");
                }
                None => assert_eq!(body["context"], "wharf/shop"),
            }
        }
        assert!(find("git@x.test:a/b", "", "").unwrap_err().to_string().contains("--forge"));
    }
}
