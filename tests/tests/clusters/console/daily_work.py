"""Steps of pages.py for what people otherwise do in a terminal."""

import contextlib
import http.client
import http.server
import json
import os
import re
import socket
import subprocess
import sys
import threading

from playwright.sync_api import expect

from browser import wait_until, wharf

DIRECTORY = sys.argv[1]
SOPS = os.path.dirname(sys.argv[0]) + "/../../../../target/forge-tools/bin/sops"
# The address of the client's machine in the cluster's network.
OWN_ADDRESS = "10.88.0.2"
SITE = f"""# Only the stored project has this line.
name: site
services:
  web:
    image: busybox:1
    command: [httpd, -f, -p, "80", -h, /www]
    environment: {{GREETING: "${{GREETING}}"}}
    env_file: token.env
    volumes: ["./www:/www:ro", "data:/data"]
    ports: ["8090:80"]
    x-wharf-route: site.test:80
    stop_signal: SIGKILL
    deploy:
      placement: {{constraints: [node.hostname == a1]}}
      update_config: {{monitor: 1s}}
volumes:
  data:
    x-wharf-backup: {{repository: {DIRECTORY}/backups, secrets: {{password: word}}, schedule: "0 3 1 1 *"}}
secrets: {{word: {{file: ./password.txt}}}}
"""
DOCS = """services:
  web:
    image: busybox:1
    command: [sleep, %s]
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 1s}}
"""


def write_files(directory, files):
    for name, text in files.items():
        os.makedirs(os.path.dirname(f"{directory}/{name}"), exist_ok=True)
        with open(f"{directory}/{name}", "w") as file:
            file.write(text)


def wait_for_output(command, expected):
    """Waits until a command in the container of the site prints a text."""
    run = lambda: wharf("exec", "site/web.1", "--", "sh", "-c", command, check=False)
    wait_until(f"{command} prints {expected}", lambda: (run() or "").strip() == expected)


def destroy(console, button, name):
    """Clicks a button for what cannot be undone, and types the name that it asks for."""
    console.press(button)
    dialog = console.page.get_by_role("dialog")
    console.page.keyboard.type(name[:-1])
    expect(dialog.get_by_role("button", name=button)).to_be_disabled()
    console.inspect("question")
    with console.page.expect_navigation():
        console.page.keyboard.type(name[-1] + "\n")


def open_site(console):
    page = console.page
    for address, text in [("routes", "There are no routes"), ("jobs", "No volume has backups")]:
        console.open(address)
        console.shows("main", text)
        console.inspect("empty-" + address)
    files = {"compose.yaml": SITE, ".env": "GREETING=hello\n", "token.env": "TOKEN=hidden\n", "password.txt": "secret", "www/index.html": "first page\n"}
    write_files(f"{DIRECTORY}/site", files)
    os.mkdir(f"{DIRECTORY}/backups")
    recipient = wharf("secret", "recipient", "site").strip()
    subprocess.run([SOPS, "encrypt", "--age", recipient, "--in-place", f"{DIRECTORY}/site/token.env"], check=True)
    wharf("apply", "-f", f"{DIRECTORY}/site/compose.yaml", "--yes")
    console.open("stack?name=site")
    heading = page.locator("#heading")
    expect(heading.get_by_role("link", name="site.test")).to_have_attribute("href", "https://site.test")
    address = heading.get_by_role("link", name=re.compile(":8090$")).get_attribute("href")
    assert console.window.request.get(address).text() == "first page\n"
    console.inspect("site")
    console.follow("Routes", within="nav")
    console.shows("#routes", "serving")
    console.shows("#certificates", re.compile("site.test.*valid", re.S))
    console.confirm("Renew")
    console.shows("#notice", "Requesting a certificate")
    console.inspect("routes")
    with page.expect_navigation():
        page.locator("#routes tbody a").first.click()
    console.shows("#settings", "site.test:80")
    expect(page.locator("#history-graphs")).to_be_visible()
    console.inspect("route")


def edit_project(console):
    """The editor begins with the stored project, and an edit keeps the files that it does not show."""
    page = console.page
    console.open("stack?name=site")
    console.follow("Edit")
    expect(page.locator("#file")).to_have_value(SITE)
    console.shows("#drift", "matches what runs")
    page.fill("#file", SITE + "servces:\n")
    console.shows("#findings", re.compile("Line .*servces"))
    page.fill("#file", SITE)
    console.press("Show the plan")
    console.shows("#plan", "Nothing changes")
    page.get_by_text("Variables", exact=True).click()
    expect(page.locator("[name=variables]")).to_have_value("GREETING=hello\n")
    page.fill("[name=variables]", "GREETING=welcome\n")
    page.fill("#file", SITE + "# A new line.\n")
    console.press("Show the plan")
    console.shows("#plan", "GREETING")
    console.inspect("edit")
    console.follow("Apply this plan", "button")
    wait_for_output("echo $GREETING $TOKEN $(cat /www/index.html)", "welcome hidden first page")
    console.follow("Edit")
    expect(page.locator("#file")).to_have_value(SITE + "# A new line.\n")
    page.locator(".picker summary").click()
    console.follow("www/index.html")
    page.fill("#file", "second page\n")
    console.press("Show the plan")
    console.shows("#plan", "index.html")
    console.follow("Apply this plan", "button")
    wait_for_output("echo $GREETING $(cat /www/index.html)", "welcome second page")

    console.follow("site/web")
    page.get_by_text("Change the image").click()
    for image, notice in [("busybox:missing", "nothing was changed"), ("busybox:2", "Updating site/web")]:
        page.get_by_label("Image", exact=True).fill(image)
        console.confirm("Update")
        console.shows("#notice", notice)
    console.shows("#versions", re.compile("busybox:1.* → .*busybox:2"))
    expect(page.locator("#versions tr", has_text="current").locator("td").nth(2)).to_have_text("1")
    console.open("deploy?stack=site")
    console.shows("#drift", re.compile("differs from what runs.*web"))


def back_up_and_restore(console):
    page = console.page
    wait_for_output("echo saved >/data/state; cat /data/state", "saved")
    console.follow("Jobs and backups", within="nav")
    console.shows("#jobs", re.compile(r"nightly/report.*complete.*in \d+ (day|hr|min).*0 3 1 1", re.S))
    console.shows("#backups", re.compile(r"site_data.*none yet.*in \d+ (day|hr|min)", re.S))
    console.confirm("Back up now")
    console.shows("#notice", "The backup of site_data")
    # The job goes on without its page.
    console.open("jobs")
    console.shows("#backups", "saved")
    console.inspect("jobs")
    console.open("stack?name=site&tab=data")
    console.shows("section#volumes", re.compile("site_data.*a1.*saved.*Back up now", re.S))
    expect(page.locator("section#volumes")).not_to_contain_text("shop_data")
    console.open("jobs")
    # A damaged repository has this button as its remedy.
    page.evaluate("post('volume-job', new URLSearchParams({name: 'site_data', job: 'check'}))")
    console.shows("#notice", "The check of the backups of site_data")
    wait_until("the check ends", lambda: "site_data" not in wharf("volume", "jobs"))
    wait_for_output("echo damaged >/data/state; cat /data/state", "damaged")
    console.follow("Restore site_data")
    console.shows("#backups", "a user")
    console.confirm("Restore")
    console.shows("#work", re.compile("The restore of site_data: complete"))
    console.shows("#snapshots", "before-restore")
    console.shows("#events", re.compile("restoring.*from a backup"))
    wait_for_output("cat /data/state", "saved")
    console.inspect("volume")
    page.evaluate("post('volume-job', new URLSearchParams({name: 'site_data', job: 'restore-backup', id: 'ffffffff'}))")
    console.shows("#work", re.compile("failed.*nothing was restored", re.S))


def find_things(console):
    page = console.page
    console.open("")
    page.keyboard.press("/")
    page.keyboard.type("site")
    console.shows("#results", re.compile("site.*stack.*site/web.*service.*site_data.*volume", re.S))
    console.inspect("find")
    with page.expect_navigation():
        page.keyboard.type(" data\n")
    expect(page.locator("h1")).to_have_text("site_data")
    page.keyboard.press("Control+k")
    page.keyboard.type("a2")
    console.shows("#results li:first-child", re.compile("a2.*node"))
    page.keyboard.press("ArrowDown")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    console.shows("#figures", re.compile(r"Memory in use\s*\d"))
    console.follow("Volumes", within="nav")
    page.get_by_label("Filter").press_sequentially("SITE")
    expect(page.locator("#list tbody tr")).to_have_text([re.compile("site_data")])
    page.reload()
    expect(page.locator("#list tbody tr")).to_have_count(1)
    page.get_by_label("Filter").fill("<marquee>")
    console.shows("#list", "No volumes match")


def add_secret_and_user(console):
    page = console.page
    console.open("secrets")
    page.get_by_text("Add a secret").click()
    page.get_by_label("Name", exact=True).fill("token")
    page.get_by_label("Value").fill("two\nlines")
    console.inspect("add-secret")
    for stack, text in [("no name", "may only contain"), ("later", "there is no stack later")]:
        page.fill("[name=stack]", stack)
        console.press("Add")
        console.shows("#notice", text)
    page.get_by_label("I will deploy this stack later").check()
    console.press("Add")
    console.shows("#list tr:has-text('token')", "later")
    expect(page.get_by_label("Value")).to_have_value("")
    page.get_by_label("Name", exact=True).fill("token")
    page.get_by_label("Value").fill("new")
    console.press("Add")
    console.shows("#notice", "already")
    expect(page.locator("#list tr", has_text="token")).to_contain_text("9B")
    page.fill("[name=stack]", "site")
    console.confirm("Replace an existing one")
    console.shows("#notice", "does not move it")
    page.fill("[name=stack]", "")
    console.confirm("Replace an existing one")
    expect(page.locator("#list tr", has_text="token")).to_contain_text("3B")
    console.confirm("Remove", within="#list tr:has-text('token')")
    expect(page.locator("#list tr", has_text="sops-key")).not_to_contain_text("Remove")
    expect(page.locator("#list tbody")).not_to_contain_text("token")

    console.open("users")
    page.get_by_text("Add a user").click()
    page.get_by_label("Name", exact=True).fill("bob")
    page.get_by_label("In the stacks").fill("site")
    console.press("Add")
    expect(page.locator("#accounts tr", has_text="bob")).to_contain_text("view:site")
    console.inspect("add-user")
    code = page.locator("#invitation .command").first.inner_text()
    environment = {**os.environ, "WHARF_CONFIG_DIR": f"{DIRECTORY}/bob"}
    run = lambda *args: subprocess.check_output([os.environ["WHARF"], "--timeout", "120s", *args], input=code, env=environment, text=True)
    run("auth", "login")
    assert run("get", "stacks", "-o", "name").split() == ["site"]
    page.get_by_label("Filter").fill("bob")
    expect(page.locator("#accounts tbody tr")).to_have_count(1)
    console.confirm("Remove")
    console.shows("#accounts", "No users match")


def stop_and_remove(console):
    page = console.page
    console.open("stack?name=nightly")
    for button, is_stopped in [("Stop", True), ("Start", False)]:
        console.confirm(button)
        wait_until(button, lambda: (">stopped<" in console.window.request.get(console.base + "jobs").text()) == is_stopped)
    console.open("stack?name=site")
    console.confirm("Stop")
    expect(page.locator("#heading .state")).to_have_text("stopped")
    console.confirm("Start")
    wait_for_output("echo $TOKEN $(cat /data/state)", "hidden saved")
    page.evaluate("post('remove-stack', new URLSearchParams({name: 'site'}))")
    console.shows("#notice", "type the name")
    console.open_tab("Settings")
    destroy(console, "Remove", "site")
    expect(page.locator("#stacks")).not_to_contain_text("site")
    console.open("volume?name=site_data")
    console.shows("#facts", "no service")
    console.shows("#snapshots", "before-restore")
    destroy(console, "Delete", "site_data")
    rows = page.locator("#list tr", has_text="site_data")
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("Undelete")


def stop_project(console):
    """The containers of `docker compose` are stopped and started as Docker does it."""
    docker = http.client.HTTPConnection("localhost")
    docker.sock = socket.socket(socket.AF_UNIX)
    docker.sock.connect(f"{DIRECTORY}/c1/docker.sock")
    container = {"Image": "10.88.0.20:5000/busybox:1", "Cmd": ["sleep", "1h"], "StopSignal": "SIGKILL", "Labels": {"com.docker.compose.project": "notes"}}

    def call(method, path, body=None):
        docker.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        response = docker.getresponse()
        text = response.read()
        assert response.status < 300, text

    call("POST", f"/images/create?fromImage={container['Image']}")
    call("POST", "/containers/create?name=notes-web-1", container)
    console.open("stack?name=notes")
    for button, state in [("Start", "running"), ("Stop", "stopped")]:
        console.confirm(button)
        # The notice disappears after 8 s, and the next update of a slow page can take longer.
        console.shows("#notice .good", "notes")
        expect(console.page.locator("#heading .state")).to_have_text(state)
    call("DELETE", "/containers/notes-web-1")


@contextlib.contextmanager
def serve(handler):
    """Runs a web server that the cluster can reach, and yields its address."""
    with http.server.ThreadingHTTPServer((OWN_ADDRESS, 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"{OWN_ADDRESS}:{server.server_port}"
        server.shutdown()


class TargetHandler(http.server.BaseHTTPRequestHandler):
    """Accepts every message."""

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")


class GitHandler(http.server.BaseHTTPRequestHandler):
    """Passes requests to Git's own server."""

    def do_GET(self):
        path, _, query = self.path.partition("?")
        headers = {"CONTENT_TYPE": "Content-Type", "GIT_PROTOCOL": "Git-Protocol", "HTTP_CONTENT_ENCODING": "Content-Encoding"}
        environment = {name: self.headers.get(header, "") for name, header in headers.items()}
        environment.update(PATH=os.environ["PATH"], GIT_PROJECT_ROOT=DIRECTORY, GIT_HTTP_EXPORT_ALL="1")
        environment.update(REQUEST_METHOD=self.command, PATH_INFO=path, QUERY_STRING=query)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.wfile.write(b"HTTP/1.0 200 OK\r\n" + subprocess.check_output(["git", "http-backend"], input=body, env=environment))

    do_POST = do_GET

    def log_message(self, *_):
        pass


def commit_files(name, subject, files):
    repository = f"{DIRECTORY}/{name}"
    write_files(repository, files)
    for command in (["init"], ["add", "."], ["commit", "-m", subject]):
        subprocess.run(["git", "-C", repository, "-c", "user.name=Eve", "-c", "user.email=eve@site.test", *command], capture_output=True, check=True)


def approve_commits(console):
    commit = lambda subject, time: commit_files("docs", subject, {"compose.yaml": DOCS % time})
    commit("Begin <marquee>x</marquee>", "1h")
    server = http.server.ThreadingHTTPServer((OWN_ADDRESS, 0), GitHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://{OWN_ADDRESS}:{server.server_port}/docs/.git"
    wharf("source", "add", "docs", url, "--needs-approval", "--interval", "1h", "--detach")
    console.open("stacks")
    console.shows("#sources", "needs approval")
    console.inspect("sources")
    console.follow("docs", within="#sources")
    console.shows("#plan", re.compile("create.*docs/web"))
    console.confirm("Approve")
    console.shows("#commits", re.compile("Begin <marquee>.*running.*deployed.*Eve", re.S))
    wharf("scale", "docs/web=2", "--detach")
    console.shows("#drift", "replicas")
    commit("Sleep longer", "2h")
    console.confirm("Deploy now")
    console.shows("#plan", re.compile("update docs/web.*command: changed.*replicas: 2 → 1", re.S))
    expect(console.page.locator("#plan")).not_to_contain_text("2h")
    console.shows("#commits", re.compile("Sleep longer.*needs approval.*Begin", re.S))
    console.inspect("source")
    console.open_tab("Releases")
    console.shows("#heading", re.compile("needs approval.*Review the plan", re.S))
    # The first link is that of the commit which waits. It has built nothing.
    console.follow("Log of the build", within="#releases")
    console.shows("#heading", re.compile("Build of docs.*Sleep longer", re.S))
    console.shows("#output", "There is no output")
    console.inspect("build")
    assert console.open("build?name=docs&deployment=999").status == 404
    wharf("source", "rm", "docs")
    wharf("rm", "stack", "docs", "--yes", "--detach")
    server.shutdown()


STEPS = (open_site, edit_project, back_up_and_restore, find_things, add_secret_and_user, stop_and_remove, stop_project, approve_commits)
