"""Logins at the console's host name in Chromium: with a link, and at the provider of logins/provider.py."""

import shutil

from browser import PHONE, PICTURES, TIMEOUT, wharf
from playwright.sync_api import expect, sync_playwright

URL = "https://wharf.team.test"
FLAGS = ["--disable-gpu", "--disable-quic", "--no-proxy-server", "--host-resolver-rules=MAP wharf.team.test 10.88.0.31"]


def open_page(window, faults):
    page = window.new_page()
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("console", lambda message: "Content Security Policy" in message.text and faults.append(message.text))
    return page


def inspect(page, name):
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{name} is too wide for a phone"
    if PICTURES:
        page.screenshot(path=f"{PICTURES}/{name}-phone.png")


def expect_end(page):
    """Waits until an open page has given way to the login page by itself."""
    expect(page.locator("h1")).to_have_text("Log in to Wharf")


def a_logout_ends_all_pages(window, faults):
    page, other = open_page(window, faults), open_page(window, faults)
    page.goto(wharf("console", "--link").strip())
    expect(page.get_by_role("button", name="Log in with this link")).to_be_visible()
    assert "#" not in page.url
    inspect(page, "login")
    page.get_by_role("button", name="Log in with this link").click()
    expect(page.locator(".visitor")).to_contain_text("admin")
    inspect(page, "logout")
    with other.expect_websocket():
        other.goto(URL + "/stacks")
    # The change arrives through the WebSocket.
    wharf("apply", "--yes", "-f", "-", stdin="{name: blog, services: {web: {image: '10.88.0.20:5000/busybox:1', scale: 0}}}")
    expect(other.locator("main")).to_contain_text("blog")
    page.get_by_role("button", name="Log out").click()
    expect(page.locator("h1")).to_have_text("Log in to Wharf")
    expect_end(other)
    assert not window.cookies()
    other.close()
    return page


def a_person_logs_in_at_the_provider(page):
    page.goto(URL + "/service?name=shop/web")
    with page.expect_websocket():
        page.get_by_role("link", name="Log in with team").click()
    assert page.url == URL + "/service?name=shop/web"
    expect(page.locator(".visitor")).to_contain_text("team:bob")
    page.get_by_role("button", name="Restart", exact=True).first.click()
    page.get_by_role("dialog").get_by_role("button", name="Restart").click()
    expect(page.locator("#notice .good")).to_be_visible()
    wharf("user", "rm", "team:bob")
    expect_end(page)


with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS, timeout=TIMEOUT)
    window, faults = browser.new_context(viewport=PHONE, ignore_https_errors=True), []
    window.set_default_timeout(TIMEOUT)
    try:
        a_person_logs_in_at_the_provider(a_logout_ends_all_pages(window, faults))
    except Exception:
        for page in window.pages:
            print(f"--- {page.url}\n{page.inner_text('body')[:2000]}")
        raise
    assert not faults, faults
