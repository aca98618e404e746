"""Logs new windows in to the console. Prints the milliseconds until each has painted the start page, and the bytes that it has loaded."""

import json
import os
import shutil
import subprocess

from playwright.sync_api import sync_playwright

ROUNDS = 10
PAINTED = "performance.getEntriesByName('first-contentful-paint')[0]?.startTime"
LOADED = "performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0)"

console = subprocess.Popen([os.environ["WHARF"], "console", "--no-browser"], stdout=subprocess.PIPE, text=True)
loads = []
try:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", "--no-proxy-server"])
        for _ in range(ROUNDS):
            page = browser.new_page()
            page.goto(console.stdout.readline().strip())
            assert "500 of 500" in page.inner_text("#figures")
            while not page.evaluate(PAINTED):
                page.wait_for_timeout(20)
            loads.append([page.evaluate(PAINTED), page.evaluate(LOADED)])
            page.close()
finally:
    console.kill()
print(json.dumps(loads))
