"""Uses every page of the console as people do. The argument is the directory of the cluster."""

import os
import re
import sys
import time

from playwright.sync_api import expect, sync_playwright

import daily_work
from browser import DESKTOP, PHONE, Console, launch, read_narrow, wait_until, wharf

DIRECTORY = sys.argv[1]
HOSTILE = "\"'><marquee>x</marquee>"
SHOP = """name: shop
services:
  web:
    image: busybox:${TAG}
    command: [sh, -c, 'i=0; while sleep 1; do echo "GET /orders/$$((i+=1)) 200"; done']
    environment: {PASSWORD: correct-horse}
    ports: ["8080:80"]
    secrets: [key]
    stop_signal: SIGKILL
    deploy:
      replicas: 2
      resources: {reservations: {cpus: "0.25", memory: 256M}, limits: {memory: 512M}}
      update_config: {monitor: 1s}
  db:
    image: busybox:1
    command: [sh, -c, "printf '\\\\033]0;title\\\\007\\\\033[32m'; echo ready for connections; sleep 1h"]
    volumes: ["data:/data"]
    stop_signal: SIGKILL
    deploy: {placement: {constraints: [node.hostname == a1]}}
volumes: {data: }
secrets: {key: {environment: KEY}}
"""
BLOG = """name: blog
services:
  worker:
    image: busybox:1
    command: [sh, -c, 'echo "cannot open config.toml $$NOTE"; echo "no settings, giving up"; exit 3']
    environment: {NOTE: &hostile "\\"'><marquee>x</marquee>"}
    labels: {note: *hostile}
    deploy: {restart_policy: {condition: any, delay: 1s, max_attempts: 2}, placement: {constraints: [node.hostname == a1]}}
  mailer:
    image: busybox:1
    command: [sh, -c, 'echo "cannot reach the mail server"; exit 1']
    deploy: {restart_policy: {condition: any, delay: 1s, max_attempts: 1}, placement: {constraints: [node.hostname == a1]}}
  search:
    image: busybox:1
    deploy: {resources: {reservations: {memory: 9000G}}}
"""
JOB = """name: nightly
services:
  report:
    image: busybox:1
    command: ["true"]
    deploy: {x-wharf-schedule: "0 3 1 1 *"}
"""
CANARY = """name: trial
services:
  web:
    image: busybox:%d
    command: [sleep, 1h]
    stop_signal: SIGKILL
    deploy: {x-wharf-canary: {share: 0%%}, update_config: {monitor: 1s}}
"""


def request_fault(fault):
    print(fault)
    assert sys.stdin.readline() == "done\n"


def check_empty_cluster(console):
    # The nodes have the disk of the test's machine, which other programs may be filling.
    is_all_right = """() => document.querySelector('#problems')
        ? !document.querySelector('#problems article:not([data-key^=disk-filling])')
        : document.querySelector('h1').textContent === 'No service or node has a problem'"""
    wait_until("there is no problem", lambda: console.page.evaluate(is_all_right))
    console.shows("#stacks", "Nothing runs here yet")
    assert "There are no stacks." in console.window.request.get(console.base + "stacks").text()
    console.inspect("empty")
    sizes = "performance.getEntries().reduce((sum, entry) => sum + (entry.encodedBodySize ?? 0), 0)"
    assert 10_000 < console.page.evaluate(sizes) < 100_000


def check_strangers(console, browser):
    """A used link, a browser without the cookie, and another site get nothing."""
    stranger = browser.new_context()
    assert [stranger.request.get(address).status for address in (console.link, console.base)] == [403, 403]
    stranger.close()
    form = {"name": "shop/web", "replicas": "0"}
    for headers in ({}, {"Origin": "http://127.0.0.1:8080"}):
        refused = console.window.request.post(console.base + "scale", form=form, headers=headers)
        assert refused.status == 403 and "only the pages of the console" in refused.text()
    assert "default-src 'none'" in console.open("").headers["content-security-policy"]


def plan_shop(console, tag):
    console.follow("Deploy")
    console.page.get_by_text("Variables", exact=True).click()
    console.page.fill("[name=variables]", f"TAG={tag}\nKEY=secret")
    # As Notepad saves it.
    saved = SHOP.replace("\n", "\r\n").encode("utf-16")
    console.page.set_input_files("#open", {"name": "compose.yaml", "mimeType": "text/yaml", "buffer": saved})
    expect(console.page.locator("#file")).to_have_value(SHOP)
    console.press("Show the plan")


def deploy(console):
    page = console.page
    console.follow("Deploy a stack")
    page.fill("#file", "name: shop\nservices:\n  web:\n    image: busybox:1\n    prots: [80]\n")
    console.shows("#findings", re.compile("Line 5.*prots.*ports"))
    expect(page.locator("#coloured > .bad .name")).to_have_text("prots")
    expect(page.locator("#coloured > .bad .literal")).to_have_text("80")
    assert page.locator(".editor").bounding_box()["width"] == page.locator("#heading").bounding_box()["width"]
    console.inspect("deploy-error")
    # A short file for a huge stack ends only the parser.
    secrets = ", ".join(f"s{number}: {{environment: A}}" for number in range(5000))
    variables = "A=aaaaaaaaaaaa\n" + "A=$A$A\n" * 15
    form = {"file": f"name: huge\nservices: {{a: {{image: busybox:1}}}}\nsecrets: {{{secrets}}}", "variables": variables}
    answer = console.window.request.post(console.base + "check", form=form, headers={"Origin": "/".join(console.base.split("/")[:3])})
    assert "too large" in answer.text(), answer.text()[:500]
    page.fill("#file", "name: shop\nservices:\n  db:\n    image: busybox:1\n    ports: ['5432:5432']\n")
    console.press("Show the plan")
    expect(page.locator("#plan")).to_contain_text("open to the cluster's machines only")
    plan_shop(console, "missing")
    console.shows("#findings", re.compile("error: service web.*busybox:missing"))
    plan_shop(console, 1)
    expect(page.locator("#plan tr", has_text="shop/db.1")).to_contain_text("a1")
    assert page.locator("#coloured > div").all_text_contents() == SHOP.split("\n")
    expect(page.locator("#plan")).to_contain_text("port 8080/tcp (to 80) of every node is open to everybody")
    console.inspect("deploy", height=1480)
    console.follow("Apply this plan", "button")
    expect(page.locator("#tasks .state.good")).to_have_count(3)
    expect(page.locator("#tasks .usage").first).to_contain_text(re.compile("%.*[1-9][0-9]*[KM]iB"))
    console.inspect("stack")
    sort_tasks(console)
    page.evaluate("post('find', new URLSearchParams({name: 'web.2'}))")
    console.shows("#results", "shop/web.2")
    page.evaluate("post('add-secret', new URLSearchParams({name: 'shop_key', value: 'x'}))")
    console.shows("#notice", "choose another name, or replace it")
    page.evaluate("post('silence', new URLSearchParams({stack: 'shpo', hours: 1}))")
    console.shows("#notice", "there is no stack shpo")
    page.evaluate("post('silence', new URLSearchParams({stack: 'shpo', hours: 0}))")
    console.shows("#notice", "The silence has ended")


def sort_tasks(console):
    tasks = console.page.locator("#tasks")
    names = ["shop/db.1", "shop/web.1", "shop/web.2"]
    for expected in (names, names[::-1]):
        tasks.locator("[data-sort]").first.click()
        expect(tasks.locator("tbody td:first-child")).to_have_text(expected)
    expect(tasks.locator("[data-memory]")).to_have_count(3)
    tasks.locator("[data-sort=memory]").click()
    expect(tasks.locator("[aria-sort=descending]")).to_contain_text("memory")
    used = tasks.locator("[data-memory]").evaluate_all("all => all.map(cell => Number(cell.dataset.memory))")
    assert used == sorted(used, reverse=True), used


def update(console):
    page = console.page
    plan_shop(console, 2)
    console.shows("#plan", re.compile("image.*busybox:1.* → .*busybox:2"))
    # A plan is only applied to the stack that it was made for.
    wharf("scale", "shop/web=1", "--detach")
    console.press("Apply this plan")
    console.shows("#notice", "The stack has changed since the plan")
    console.shows("#plan", "replicas")
    console.follow("Apply this plan", "button")
    console.shows("#services", "busybox:2")
    console.open_tab("Releases")
    expect(page.locator("#releases .subject").first).to_contain_text(re.compile(r"web \(busybox 1 → 2.*current"))
    console.open_tab("Services")
    console.follow("shop/web")
    console.shows("#versions", re.compile("image [0-9a-f]{12}.*release [0-9]+, apply", re.S))
    expect(page.locator("#tasks > .card tr", has=page.locator(".state.good")).locator("td:nth-child(4)")).to_have_text(["2", "2"])
    console.shows("#heading", "running")
    console.shows("#versions", re.compile("image.*busybox:1.* → .*busybox:2"))
    console.shows("#settings", re.compile("command.*sh -c 'i=0.*secret shop_key.*wharf inspect shop/web", re.S))
    console.inspect("service", height=925)

    # The delay keeps the rollout on the page, however slow the browser is.
    slow = SHOP.replace("monitor: 1s", "delay: 1h").replace("${TAG}", "2").replace("correct-horse", "new").replace("environment: KEY", "environment: WHARF")
    wharf("apply", "-f", "-", "--yes", "--detach", stdin=slow)
    console.shows(".rollout", "from version 2 to 3: 1 of 2 tasks are done")
    console.inspect("rollout")
    console.confirm("Return to version 1")
    # The release that brought version 2 had also raised the replicas from 1.
    expect(page.locator("#versions tr", has_text="current").locator("td").nth(2)).to_have_text("1")
    console.shows("#settings", "busybox:1")
    # The button is gone, but the keyboard keeps its place.
    assert page.evaluate("document.activeElement.closest('#versions') !== null")
    assert "Rolled back" in console.window.request.get(console.base + "deploy?stack=shop").text()
    assert "CHANGES" in read_narrow("rollout", "history", "shop/web")
    page.get_by_label("Tasks", exact=True).fill("3")
    console.confirm("Scale")
    console.shows("#heading", "tasks: 3/3")
    console.open("service?name=shop/db")
    console.confirm("Restart")
    console.shows("#versions", "every task is replaced")
    console.shows("#tasks", "Earlier tasks")
    expect(page.locator("#tasks > .card .state")).to_have_text(["running"])


def read_logs(console):
    page = console.page
    console.open("stack?name=shop")
    console.follow("Logs", within="#heading")
    console.shows("#lines", re.compile("shop/db.1 ready for connections"))
    expect(page.locator("#lines span.c2").first).to_have_text("ready for connections")
    console.shows("#lines", re.compile("shop/web.[12] GET /orders/"))
    count = page.locator("#lines > div").count()
    expect(page.locator("#lines > div").nth(count + 1)).to_be_attached()
    times = page.locator("#lines > div").evaluate_all("lines => lines.map(line => Number(line.dataset.at))")
    assert times == sorted(times)
    console.inspect("logs")
    page.get_by_label("Search").fill("READY")
    console.follow("Show", "button")
    expect(page.locator("#lines mark").first).to_have_text("ready")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    lines = download.value.path().read_text().splitlines()
    assert any(line.endswith("shop/db.1 ready for connections") for line in lines) and not any("GET" in line for line in lines), lines
    page.get_by_label("Search").fill("nowhere")
    console.follow("Show", "button")
    console.shows("#log-state", "No line matches")
    page.get_by_label("Time").select_option("between")
    page.get_by_label("To", exact=True).fill("2020-01-01T00:00")
    console.follow("Show", "button")
    console.shows("#log-state", "end of the log")
    expect(page.locator("#lines")).not_to_contain_text("ready")
    for query, mistake in (("of=shop/db&range=between&since=9&until=5", "is after"), ("of=shop/db&" * 21, "at most 20")):
        console.open(f"logs?{query}")
        console.shows("#mistake", mistake)
        expect(page.get_by_label("Search")).to_be_visible()


def use_shell(console):
    page = console.page

    def run(command):
        page.keyboard.type(command + "\n")

    console.open("service?name=shop/db")
    console.follow("Shell in shop/db.1")
    console.shows("#screen", "#")
    run("seq 100 160; ls /; echo '<marquee>' $((6 * 7))")
    console.shows("#screen", "<marquee> 42")
    console.shows("#history", "101")
    console.inspect("shell")
    page.set_viewport_size({"width": 900, "height": 600})
    wait_until("the size is sent", lambda: 60 < int(page.evaluate("sentSize").split()[1]) < 90)
    size = page.evaluate("sentSize")
    run("echo size $(stty size)")
    console.shows("#screen", f"size {size}")
    page.evaluate("navigator.clipboard.writeText('echo pasted-$((1 + 1))\\n')")
    page.keyboard.press("Control+V")
    console.shows("#screen", "pasted-2")
    page.locator("#screen > div").get_by_text("pasted-2", exact=True).click(click_count=3)
    page.keyboard.press("Control+C")
    assert page.evaluate("navigator.clipboard.readText()").strip() == "pasted-2"
    expect(page.locator("#keys")).to_be_focused()
    run("sh -c 'echo sleeping-$((1 + 2)); exec sleep 1h'")
    console.shows("#screen", "sleeping-3")
    page.keyboard.press("Control+C")
    run("exit 7")
    console.shows("#shell-state", "ended with code 7")
    page.set_viewport_size(DESKTOP)
    # A shell ends with its page.
    console.follow("New shell")
    console.shows("#screen", "#")
    run("exec sleep 77777")
    wait_until("the shell sleeps", lambda: "77777" in wharf("top", "shop/db.1"))
    console.open("")
    wait_until("the shell ends", lambda: "77777" not in wharf("top", "shop/db.1"))


def read_lists(console):
    wharf("user", "add", "ann", "--role", "view:shop", "--context-file", f"{DIRECTORY}/ann.json")
    wharf("context", "add", f"{DIRECTORY}/ann.json", "--name", "ann")
    wharf("group", "add", "readers", "--role", "view:blog")
    wharf("user", "add", "someone-with-a-very-long-name-from-a-provider-of-logins-0123456", "--group", "readers")
    assert "view:shop" in read_narrow("user", "ls")
    assert "service.scale" in read_narrow("audit")
    console.open("users")
    expect(console.page.locator("#accounts tr", has_text="someone-with")).to_contain_text("view:blog")
    os.mkdir(f"{DIRECTORY}/empty")
    # Docker's endpoint stores an image under names like these.
    for stored in ("docker/images:0123", "docker/docker.io/library/tool:1"):
        wharf("image", "import", f"{DIRECTORY}/empty", stored)
        wharf("image", "pull", stored, "--node", "a1")
    console.open("images")
    console.shows("#list", "tool:1")
    expect(console.page.locator("#list")).not_to_contain_text(re.compile("docker/|not answered"))
    for name, expected in [
        ("Overview", "Memory in use"),
        ("Stacks", re.compile("shop.*:8080")),
        ("Tasks", "shop/db.1"),
        ("Updates", re.compile("shop/db.*busybox:1.*outdated.*2", re.S)),
        ("Notifications", "There are no targets"),
        ("Volumes", "shop_data"),
        ("Networks", "shop_default"),
        ("Images", "busybox:1"),
        ("Secrets", "shop_key"),
        ("Users", "view:shop"),
        ("Audit log", "service.scale"),
        ("Nodes", "leader"),
    ]:
        console.follow(name, within="nav")
        console.shows("main", expected)
        if name == "Audit log":
            console.shows("main thead", "Stack")
        console.inspect(name.split()[0].lower())
    # The first stop of the keyboard is in the content. A phone has all pages in its menu.
    console.page.keyboard.press("Tab")
    expect(console.page.get_by_label("Filter")).to_be_focused()
    console.page.set_viewport_size(PHONE)
    console.press("Menu")
    expect(console.page.get_by_role("link", name="Audit log")).to_be_in_viewport()
    console.inspect("menu")
    console.follow("a1")
    console.confirm("Cordon")
    console.shows("#heading", "ready, cordoned")
    console.inspect("node")
    console.press("Drain…")
    console.shows("#notice", "Plan for the drain of a1")
    console.inspect("drain")
    console.press("Close", within="#notice")
    console.confirm("Activate")
    expect(console.page.locator("#heading .state")).to_have_text("ready")
    assert console.open("service?name=" + HOSTILE).status in (400, 404)
    console.inspect("missing")


def show_project_and_job(console):
    """Containers with the label of a Compose project are a stack."""
    wharf("run", "-d", "--name", "wiki-web-1", "--label", "com.docker.compose.project=wiki", "busybox:1", "sleep", "1h")
    console.open("stacks")
    console.follow("wiki")
    console.shows("#tasks", "run/wiki-web-1")
    console.inspect("project")
    console.open_tab("Settings")
    console.shows("main", "docker compose -p wiki down")
    console.open_tab("Services")
    console.follow("run/wiki-web-1")
    expect(console.page.locator("h1")).to_have_text("wiki/wiki-web-1")
    wharf("apply", "-f", "-", "--yes", stdin=JOB)
    console.open("service?name=nightly/report")
    expect(console.page.locator("#heading [role=status]")).to_have_text("idle")
    console.confirm("Run now")
    console.shows("#notice", "Running nightly/report")
    console.shows("#runs", re.compile("complete.*a user", re.S))
    console.inspect("job")
    wharf("kill", "run/wiki-web-1")


def promote_canary(console):
    wharf("apply", "-f", "-", "--yes", stdin=CANARY % 1)
    wharf("apply", "-f", "-", "--yes", stdin=CANARY % 2)
    console.open("service?name=trial/web")
    console.shows(".rollout", "tries version 2 as a canary")
    console.inspect("canary")
    console.confirm("Promote")
    console.shows("#notice", "The update of trial/web continues")
    expect(console.page.locator("#tasks > .card tbody td:nth-child(4)")).to_have_text(["2"])
    wharf("rm", "trial", "--yes")


def return_to_release(console):
    notes = "name: notes\nservices: {web: {image: 'busybox:%d', command: [sleep, 1h], stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}}}"
    for tag in (1, 2):
        wharf("apply", "-f", "-", "--yes", stdin=notes % tag)
    console.open("stack?name=notes&tab=releases")
    expect(console.page.get_by_role("button", name=re.compile("Return to release"))).to_have_count(1)
    console.press("Return to release 1…")
    console.shows("#undo-1", re.compile("image.*busybox:2.* → .*busybox:1"))
    console.shows("#release-2", "current")
    console.inspect("return")
    console.confirm("Apply this plan", within="#undo-1")
    console.shows("#releases [data-key='release 2']", re.compile("(good|unfinished), undone"))
    console.shows("#release-3 .subject", re.compile("Return: .*busybox 2 → 1.*current"))
    console.open_tab("Services")
    console.shows("#services", "busybox:1")
    wharf("rm", "stack", "notes", "--yes")


def find_problems(console):
    console.open("")
    # The failing services come later, because a second apply would restart them.
    only_search = "name: blog\nservices:\n" + BLOG[BLOG.index("  search:") :]
    wharf("apply", "-f", "-", "--yes", "--detach", stdin=only_search)
    console.shows("#problems", re.compile("blog/search finds no node.*Each task reserves .*iB of memory"))
    wharf("apply", "-f", "-", "--yes", "--detach", stdin=only_search.replace("9000G", "1000G"))
    search = "[data-key='no-node:blog/search']"
    console.shows(search, "Each task reserves 1000GiB")
    expect(console.page.locator(search).get_by_role("link", name="Edit")).to_be_visible()
    expect(console.page.locator(search)).not_to_contain_text("Return to version")
    wharf("rm", "stack", "blog", "--yes")
    wharf("apply", "-f", "-", "--yes", "--detach", stdin=BLOG)
    console.shows("#problems", re.compile("blog/worker has failed.*code 3"))
    console.shows("#problems", re.compile("2 services are failing.*blog/mailer has failed", re.S))
    request_fault("cut the power of a2")
    console.shows("#problems", "Node a2 is down")
    expect(console.page).to_have_title(re.compile("problems"))
    console.inspect("problems")
    worker = "[data-key='service-failing:blog/worker']"
    expect(console.page.locator(worker).get_by_role("link", name="Edit")).to_have_attribute("href", "deploy?stack=blog")
    expect(console.page.locator("#problems")).not_to_contain_text("wharf apply")
    console.confirm("Silence", within=worker)
    console.shows(worker, "silenced until")
    assert re.search(r"blog +failing", read_narrow("ls"))
    console.follow("Read its last log", within=worker)
    console.shows("#lines", "cannot open config.toml " + HOSTILE)
    console.inspect("last-log")
    console.open("service?name=blog/worker")
    console.shows("#settings", "note=" + HOSTILE)
    console.inspect("failing")


def manage_notifications(console):
    page = console.page
    console.follow("Notifications", within="nav")
    console.shows("#silences", "service-failing:blog/worker")
    wharf("rm", "service", "blog/mailer", "--yes", "--detach")
    console.shows("#past", "blog/mailer")
    with daily_work.serve(daily_work.TargetHandler) as address:
        page.get_by_text("Add a target").click()
        page.get_by_label("Name", exact=True).fill("ops")
        page.get_by_label("URL", exact=True).fill(f"generic+http://{address}/hook")
        console.press("Test and add")
        console.shows("#targets tbody", re.compile("ops.*ok", re.S))
        console.confirm("Test")
        console.shows("#notice", "has accepted the test")
        # The target learns of the problems that are not silenced.
        console.shows("#sent", re.compile("Node a2 is down|blog/search finds no node"))
        expect(page.locator("#sent")).not_to_contain_text("blog/worker")
        console.inspect("targets")
        console.confirm("Remove")
        console.shows("#targets", "There are no targets")
    # The server has ended, so the test fails.
    page.get_by_label("Name", exact=True).fill("later")
    page.get_by_label("URL", exact=True).fill(f"generic+http://{address}/hook")
    console.press("Test and add")
    console.shows("#notice", 'tick "Skip the test"')
    expect(page.locator("#notice")).not_to_contain_text("--no-test")
    page.get_by_label("Skip the test").check()
    console.press("Test and add")
    console.shows("#targets tbody", "later")
    console.confirm("Remove")
    console.shows("#targets", "There are no targets")
    console.confirm("End")
    console.shows("#silences", "Nothing is silenced")
    page.get_by_text("Add a silence").click()
    console.press("Silence")
    console.shows("#notice", "name a problem")
    page.get_by_label("Stack", exact=True).fill("blog")
    console.press("Silence")
    console.shows("#silences tbody", "blog")


def check_viewer(browser):
    with Console(browser, "ann") as console:
        page = console.page
        console.shows("#stacks", "shop")
        assert "blog" not in page.content()
        expect(page.get_by_role("navigation").get_by_role("link", name=re.compile("Deploy|Users|Audit"))).to_have_count(0)
        assert [console.open(address).status for address in ("users", "audit", "deploy", "new-source", "repository", "stack?name=blog")] == [403] * 5 + [404]
        console.open("service?name=shop/web")
        assert "PASSWORD=" in page.content() and "correct-horse" not in page.content()
        expect(page.locator("main").get_by_role("button")).to_have_count(0)
        expect(page.get_by_role("link", name="Shell")).to_have_count(0)
        console.inspect("viewer")
        tabs = [f"stack?name=shop&tab={tab}" for tab in ("services", "releases", "data", "events", "settings")]
        for address in (*tabs, "volume?name=shop_data", "secrets", "jobs", "routes", "tasks", "notifications"):
            response = console.window.request.get(console.base + address)
            text = response.text().replace('method="post" action="logout"', "")
            assert response.ok, (address, response.status)
            forbidden = re.search('method="post"|nightly(?! backups)|blog', text)
            assert not forbidden, (address, text[max(forbidden.start() - 80, 0) : forbidden.end() + 80])
        page.evaluate("post('find', new URLSearchParams({name: 'o'}))")
        console.shows("#results", "shop/web")
        expect(page.locator("#results")).not_to_contain_text(re.compile("blog|someone"))
        assert console.window.request.get(console.base + "deploy?stack=shop").status == 403
        # The cluster refuses what the page does not offer.
        page.evaluate("post('scale', new URLSearchParams({name: 'shop/web', replicas: 0}))")
        console.shows("#notice", "you may not scale")
        task = page.locator("#tasks tr:has(.state.good)").first.get_attribute("data-key")
        enter = """task => new Promise(done => {
            const socket = new WebSocket(new URL('shell?task=' + task, location).href.replace('http', 'ws'));
            socket.onopen = () => socket.send('24 80');
            socket.onmessage = event => done(event.data);
            socket.onclose = () => done('closed');
        })"""
        assert "you may not enter" in page.evaluate(enter, task)
        wharf("user", "rm", "ann")
        console.shows("body", "was removed")
        expect(page.locator("body")).not_to_contain_text("busybox")
        # The first page may be loading itself again.
        console.page = console.window.new_page()
        console.open("logs?of=shop/web")
        console.shows("h1", "No access")
        console.inspect("removed")


def log_out(browser):
    """A logout ends the other pages of its browser, too."""
    with Console(browser, "test") as console:
        other = console.window.new_page()
        other.goto(console.base + "logs?of=shop/db")
        expect(other.locator("#lines")).to_contain_text("ready for connections")
        console.press("Log out")
        for page in (console.page, other):
            expect(page.locator("body")).to_contain_text("not logged in")


def lose_controllers(browser):
    """Open pages continue at another controller, and say when most are lost."""
    with Console(browser, "test") as console:
        console.open("logs?of=shop/db")
        console.shows("#lines", "ready for connections")
        request_fault("cut off c1")
        expect(console.page.locator("#connection")).to_contain_text("outdated", timeout=5000)
        request_fault("connect c1")
        expect(console.page.locator("#connection")).to_be_empty(timeout=60000)
    request_fault("add two controllers")
    with Console(browser, "test") as console:
        page = console.page
        console.open("logs?of=shop/db")
        console.shows("#lines", "ready for connections")
        wait_until("the context has all addresses", lambda: "10.88.0.13" in wharf("context", "ls"))
        request_fault("kill c1")
        wait_until("a command runs", lambda: wharf("exec", "shop/db.1", "--", "sh", "-c", "echo after c1 >/proc/1/fd/1", check=False) is not None)
        console.shows("#lines", "after c1")
        console.open("")
        console.shows("main", "Controller c1 is unreachable")
        page.wait_for_load_state()
        request_fault("kill c2")
        expect(page.locator("#connection")).to_contain_text("outdated", timeout=5000)
        console.shows("main", "The cluster has no leader")
        assert "--stale" not in console.window.request.get(console.base + "stacks").text()
        page.wait_for_load_state()
        console.process.kill()
        console.shows("#connection", "No connection")
        console.inspect("offline")


def main():
    with sync_playwright() as playwright:
        browser = launch(playwright)
        with Console(browser, "test") as console:
            check_empty_cluster(console)
            check_strangers(console, browser)
            for step in (deploy, update, read_logs, use_shell, read_lists, show_project_and_job, promote_canary, return_to_release, *daily_work.STEPS, find_problems, manage_notifications):
                print(time.strftime("%T"), step.__name__)
                step(console)
        check_viewer(browser)
        log_out(browser)
        lose_controllers(browser)


main()
