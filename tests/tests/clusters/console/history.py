"""Looks at the graphs, and at the log of a removed service, in the cluster of history.rs."""

import re

from playwright.sync_api import expect, sync_playwright

from browser import Console, launch, wharf

with sync_playwright() as playwright, Console(launch(playwright), "test") as console:
    page = console.page
    console.open("service?name=shop/web")
    expect(page.get_by_role("img", name="Graph of Memory")).to_be_visible()
    console.shows("#history-graphs", re.compile(r"Used: mean [\d.]+ [KM]iB, highest"))
    console.shows("#graph-marks", "shop/web was deployed")
    console.inspect("graphs")
    console.follow("Week", within="#history-graphs")
    console.shows("#history-graphs", "Each step has 60 minutes")

    console.open("node?name=a2")
    console.shows("#history-graphs", "Disk space")
    console.shows("#graph-marks", "shop/worker restarted")
    console.inspect("graphs-of-node")

    route = wharf("stats", "--since", "1h", "--routes", "-o", "name").split()[0]
    console.open(f"route?name={route}")
    console.shows("#history-graphs", re.compile("All: total [1-9]"))
    console.shows("#graph-marks", "shop/web was deployed")
    console.inspect("graphs-of-route")

    console.open("logs?of=shop/web")
    page.get_by_label("Also removed tasks").check()
    console.follow("Show", "button")
    page.locator(".picker summary").click()
    page.get_by_label("shop/worker (removed)").check()
    console.follow("Show", "button")
    console.shows("#lines", "shop/worker.1 work of first")
    console.shows("#lines", "shop/web.1 first site")
    console.inspect("removed-logs")
