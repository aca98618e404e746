"""Sets up Git and backups, and runs a stack, without a terminal. The argument is the directory of the cluster."""

import base64
import glob
import os
import re
import sys
import time

from playwright.sync_api import expect, sync_playwright

from browser import Console, launch, wait_until, wharf
from daily_work import OWN_ADDRESS, GitHandler, commit_files, serve, write_files

DIRECTORY = sys.argv[1]
PASSWORD = "a password of the repository"
TOKEN = "token-of-the-forge"
SERVICE = "command: [sleep, 1h], stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}"
WIKI = f"services: {{web: {{build: ., environment: {{MSG: '$MSG'}}, {SERVICE}}}}}"
BLOG = f"""name: blog
services:
  web: {{build: ., x-wharf-route: "blog.test:80", {SERVICE}}}
  db:
    image: store:1
    command: [sh, -c, "date >>/data/starts; exec sleep 1h"]
    volumes: ["data:/data"]
    stop_signal: SIGKILL
    deploy: {{update_config: {{monitor: 1s}}}}
volumes: {{data: }}
"""
GOOD = "FROM busybox:1\nRUN echo %s >/version\n"
BROKEN = "FROM busybox:1\nRUN echo compiling; echo \"<marquee>: syntax error in line $((6 * 7))\"; exit 2\n"


def publish_store(version):
    write_files(f"{DIRECTORY}/store", {"Dockerfile": GOOD % version + f"LABEL org.opencontainers.image.version={version}\n"})
    wharf("image", "build", "-t", "store:1", f"{DIRECTORY}/store")


def apply_blog(dockerfile, check=True):
    write_files(f"{DIRECTORY}/blog", {"compose.yaml": BLOG, "Dockerfile": dockerfile})
    return wharf("apply", "-f", f"{DIRECTORY}/blog/compose.yaml", "--build", "--yes", check=check)


def assert_hidden(console, secret, addresses):
    for address in addresses:
        response = console.window.request.get(console.base + address)
        assert response.ok and secret not in response.text(), address
    logs = glob.glob(f"{DIRECTORY}/*.log")
    assert logs
    for log in logs:
        with open(log, errors="replace") as file:
            assert secret not in file.read(), log


def use_tabs(console):
    page = console.page
    publish_store("1.0")
    apply_blog(GOOD % 1)
    console.open("stack?name=blog")
    expect(page.locator("#heading").get_by_role("link", name="blog.test")).to_be_in_viewport()
    expect(page.locator("#heading .main-action")).to_have_text("Edit")
    console.inspect("stack-services")
    for anchor, text in [("releases", "Release 1"), ("volumes", "blog_data"), ("commands", "wharf download"), ("events", "created")]:
        console.open(f"stack?name=blog#{anchor}")
        console.shows(f"section#{anchor}", text)
        console.inspect(f"stack-{anchor}")
    expect(page.locator("#events")).not_to_contain_text("assigned")


def show_failed_build(console):
    page = console.page
    console.open("stack?name=blog")
    assert apply_blog(BROKEN, check=False) is None
    console.shows("#tabs + #failed-build", re.compile("blog/web has failed.*syntax error in line 42.*Started by admin", re.S))
    console.inspect("failed-build")
    # The output of a build can quote secrets.
    wharf("user", "add", "ann", "--role", "view:blog", "--context-file", f"{DIRECTORY}/ann.json")
    wharf("context", "add", f"{DIRECTORY}/ann.json", "--name", "ann")
    seen = wharf("--context", "ann", "get", "stacks", "-o", "json")
    assert "failed_build" in seen and "line 42" not in seen, seen
    apply_blog(GOOD % 2)
    expect(page.locator("#failed-build")).to_have_count(0)


def set_up_backups(console):
    page = console.page
    console.open("")
    console.shows("#unsaved", re.compile("no backup of the cluster's state.*blog_data"))
    expect(page.locator("#unsaved")).not_to_contain_text("--help")
    console.inspect("unsaved")
    console.open("volume?name=blog_data")
    console.shows("#backups", "the cluster has no repository")
    expect(page.get_by_role("button", name="Back up now")).to_have_count(0)
    console.open("")
    console.follow("Set up backups")
    console.inspect("repository-s3")
    page.get_by_label("SFTP").check()
    console.inspect("repository-sftp")
    page.get_by_label("Directory").check()
    page.get_by_label("I keep this password").check()
    page.get_by_label("Password", exact=True).fill(PASSWORD)
    page.get_by_label("Path", exact=True).fill(f"{DIRECTORY}/backups")
    for repeated, text in [("another", "passwords differ"), (PASSWORD, "settings were not changed")]:
        page.get_by_label("Password again").fill(repeated)
        console.press("Test and save")
        console.shows("#refusal", text)
    for selector in ["#notice p", "#failure", "#last-refusal"]:
        expect(page.locator(selector)).to_be_hidden()
    console.inspect("repository-failed")
    os.mkdir(f"{DIRECTORY}/backups")
    expect(page.locator("#repository-form")).not_to_have_attribute("aria-busy", "true")
    console.press("Test and save")
    console.shows("#facts", re.compile("backups.*saved.*each night", re.S))
    console.inspect("repository")
    console.confirm("Turn off nightly backups")
    console.shows("#facts", "only where a Compose file")
    assert "Back up now" in console.window.request.get(console.base + "volume?name=blog_data").text()
    wharf("user", "add", "bea", "--role", "deploy:blog", "--context-file", f"{DIRECTORY}/bea.json")
    wharf("context", "add", f"{DIRECTORY}/bea.json", "--name", "bea")
    with Console(console.window.browser, "bea") as other:
        other.open("volume?name=blog_data")
        other.shows("#backups", re.compile("you cannot make one.*may not use", re.S))
        expect(other.page.get_by_role("button", name="Back up now")).to_have_count(0)
    console.confirm("Turn on nightly backups")
    console.shows("#facts", "each night")
    # The client derives the same key, or it could not restore the cluster.
    write_files(DIRECTORY, {"password.txt": PASSWORD})
    wharf("backup", "--repository", f"{DIRECTORY}/backups", "--password-file", f"{DIRECTORY}/password.txt")
    assert_hidden(console, PASSWORD, ["repository", "audit", ""])
    console.open("stack?name=blog&tab=data")
    console.shows("#unsaved", re.compile("To save blog_data:.*Back up now", re.S))
    expect(page.locator("#unsaved")).not_to_contain_text("Set up backups")
    console.confirm("Back up now", within="#unsaved")
    console.shows("#volumes", re.compile("saved.*Restore…", re.S))
    os.mkdir(f"{DIRECTORY}/moved")
    wharf("backup", "--repository", f"{DIRECTORY}/moved", "--password-file", f"{DIRECTORY}/password.txt")
    console.open("stack?name=blog&tab=data")
    console.shows("#volumes", "in the previous repository")
    expect(page.locator("#volumes")).not_to_contain_text("Restore…")
    console.shows("#unsaved", "Back up now")


def update_and_return(console):
    page = console.page
    console.open("stack?name=blog&tab=releases")
    console.shows("#updates", "No service has a newer image")
    before = page.locator(".release").first.get_attribute("id").removeprefix("release-")
    publish_store("1.1")
    console.press("Check again")
    console.shows("#updates", re.compile("blog/db.*outdated.*1.0 → 1.1", re.S))
    console.press("Install the new images…")
    console.shows("#update-plan", "update blog/db")
    console.inspect("update-plan")
    console.press("Cancel", within="#update-plan")
    expect(console.page.locator("#update-plan")).to_be_empty()
    console.press("Install the new images…")
    console.confirm("Apply this plan")
    expect(page.locator(".release").first).to_contain_text(re.compile(r"New build of db.*current.*db \(store:1 1\.0 .* → 1\.1 .*good", re.S))
    console.shows(f"#release-{before}", "restore point")
    console.shows("#updates", "No service has a newer image")
    console.inspect("releases")
    # The new image may have converted the data, so the earlier one returns only together with its data.
    console.press(f"Return to release {before}…")
    console.shows(f"#undo-{before}", "Nothing was changed")
    console.inspect("refused-return")
    console.press("Return with its data…", within=f"#undo-{before}")
    console.confirm("Apply this plan", within=f"#undo-{before}")
    expect(page.locator(".release").first).to_contain_text(re.compile("Return.*good.*with data", re.S))


class PrivateGitHandler(GitHandler):
    """Serves only those who have the token."""

    def do_GET(self):
        if base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode().endswith(":" + TOKEN):
            return super().do_GET()
        self.wfile.write(b"HTTP/1.0 401 Unauthorized\r\nWWW-Authenticate: Basic realm=git\r\n\r\n")

    do_POST = do_GET


def follow_repository(console):
    page = console.page
    commit_files("wiki", "First page", {"compose.yaml": WIKI, "Dockerfile": GOOD % 1})
    console.open("stacks")
    console.follow("Deploy from Git")
    page.get_by_label("Stack", exact=True).fill("wiki")
    # No SSH server runs there.
    page.get_by_label("Repository").fill(f"git@{OWN_ADDRESS}:wiki.git")
    page.get_by_text("More settings").click()
    page.fill("[name=variables]", "MSG=words of the source")
    console.inspect("new-source", height=1150)
    with page.expect_navigation():
        console.confirm("Follow the repository")
    console.shows("#access", re.compile("Add this deploy key.*ssh-ed25519 ", re.S))
    console.inspect("deploy-key")
    with serve(PrivateGitHandler) as address:
        page.get_by_text("Change the settings").click()
        page.get_by_label("Repository").fill(f"http://{address}/wiki/.git")
        page.get_by_label("Token", exact=True).fill(TOKEN)
        with page.expect_navigation():
            console.confirm("Save")
        console.shows("#commits", re.compile("First page.*running.*deployed", re.S))
        assert_hidden(console, "words of the source", ["source?name=wiki", "deploy?stack=wiki"])
        assert 'value="MSG"' in console.window.request.get(console.base + "deploy?stack=wiki").text()
        commit_files("wiki", "Render tables", {"Dockerfile": BROKEN})
        console.confirm("Deploy now")
        expect(page.locator("#commits .excerpt")).to_contain_text("syntax error in line 42")
        console.press("Show the webhook")
        secret = page.locator("#webhook .command").last.inner_text()
        assert f"Secret of the webhook: {secret}\n" in wharf("source", "show", "wiki")
        page.get_by_text("Change the settings").click()
        console.inspect("commits", height=1700)
        for hidden in (TOKEN, secret):
            assert_hidden(console, hidden, ["source?name=wiki", "audit", ""])
        console.open("")
        console.shows("#problems", re.compile("of wiki has failed.*syntax error in line 42", re.S))
        expect(page.locator("#problems")).not_to_contain_text("commit-failed")
        console.inspect("failed-commit", height=1500)
        console.follow("Show the commits")
        console.confirm("Replace the keys")
        assert secret not in wharf("source", "show", "wiki")
        with page.expect_navigation():
            console.confirm("Stop following")
    assert wharf("get", "sources", "-o", "name") == ""


def undelete_under_another_name(console):
    wharf("rm", "stack", "blog", "--yes")
    wharf("volume", "rm", "blog_data", "--yes")
    wait_until("the volume is deleted", lambda: "blog_data" in wharf("volume", "ls", "--deleted"))
    console.open("volumes")
    expect(console.page.locator("#deleted [data-value]")).to_be_visible(timeout=30_000)
    console.page.get_by_label("New name of blog_data").fill("blog_old")
    console.inspect("undelete")
    with console.page.expect_navigation():
        console.confirm("Undelete")
    assert wharf("volume", "ls", "-o", "name").split() == ["blog_old"]


def main():
    with sync_playwright() as playwright, Console(launch(playwright), "test") as console:
        for step in (use_tabs, show_failed_build, set_up_backups, update_and_return, follow_repository, undelete_under_another_name):
            print(time.strftime("%T"), step.__name__)
            step(console)


main()
