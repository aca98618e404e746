"""Looks at the graphs, and at the log of a removed service, in the cluster of history.rs."""

import re

from playwright.sync_api import expect, sync_playwright

from browser import Console, launch, read_narrow, wait_until, wharf

with sync_playwright() as playwright, Console(launch(playwright), "test") as console:
    page = console.page
    console.open("service?name=shop/web")
    expect(page.get_by_role("img", name="Graph of Memory")).to_be_visible()
    console.shows("#history-graphs", re.compile(r"Used: mean [\d.]+[KM]iB, highest"))
    console.shows("#graph-marks", "shop/web was deployed")
    console.inspect("graphs")
    console.follow("Week", within="#history-graphs")
    console.shows("#history-graphs", "Each step has 60 minutes")

    console.follow("Tasks", within="nav")
    expect(page.locator("#tasks tr", has_text="shop/web.1").locator("[data-memory]")).to_be_visible(timeout=120_000)
    used = page.locator("#tasks [data-memory]").evaluate_all("all => all.map(cell => Number(cell.dataset.memory))")
    assert used == sorted(used, reverse=True), used
    console.inspect("tasks")

    console.open("node?name=a2")
    console.shows("#history-graphs", "Disk space")
    console.shows("#graph-marks", "shop/worker restarted")
    memory = page.locator(".graph", has=page.get_by_role("img", name="Graph of Memory"))
    expect(memory.locator(".scale")).to_contain_text("iB")
    expect(memory.locator(".legend")).to_contain_text("Limit")
    console.inspect("graphs-of-node")
    memory.locator("svg").scroll_into_view_if_needed()
    box = memory.locator("svg").bounding_box()

    # Only the last steps have values.
    def point_at_values():
        for step in range(10):
            page.mouse.move(box["x"] + box["width"] * (60.5 - step) / 61, box["y"] + 20)
            if re.search(r"Used: [\d.]+[MG]iB", page.locator("#reading").text_content()):
                return True
        return False

    wait_until("the pointer shows a value", point_at_values)
    assert "MEMORY" in read_narrow("stats", "--since", "1h", "shop/web")

    route = wharf("stats", "--since", "1h", "--routes", "-o", "name").split()[0]
    console.open(f"route?name={route}")
    console.shows("#history-graphs", re.compile("All: total [1-9]"))
    console.shows("#graph-marks", "shop/web was deployed")
    console.inspect("graphs-of-route")
    console.open("routes")
    expect(page.locator("#routes tr", has_text=route).locator("td").nth(3)).to_have_text(re.compile("^[1-9]"))

    console.open("logs?of=shop/web")
    page.get_by_label("Also removed tasks").check()
    console.follow("Show", "button")
    page.locator(".picker summary").click()
    page.get_by_label("shop/worker (removed)").check()
    console.follow("Show", "button")
    console.shows("#lines", "shop/worker.1 work of first")
    console.shows("#lines", "shop/web.1 first site")
    console.inspect("removed-logs")
