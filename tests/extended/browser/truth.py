"""Checks that pages and previews are true. 7 of the store's 161 tasks are in the group `target`."""
import sys
import urllib.request

from playwright.sync_api import expect
from shop import Dashboard, check_layout, chromium

PORT, WORKFLOW = sys.argv[1:]


def a_bulk_action_counts_the_filter_that_is_only_typed(dashboard: Dashboard) -> None:
    page = dashboard.open("tasks")
    page.get_by_label("Filter").fill("group:target")
    page.get_by_role("button", name="Cancel all").click()
    expect(page.locator("h1")).to_have_text("Cancel 7 tasks?")
    expect(page.locator("main code")).to_contain_text("group:target")
    check_layout(page)
    page.locator("[name=reason]").fill("sent by hand")
    page.get_by_role("button", name="Cancel 7 tasks").click()
    expect(page.locator("h1")).to_have_text("7 cancelled.")

    page.goto("tasks")
    page.get_by_label("Filter").fill("group:target status:queued")
    page.get_by_label("Filter").press("Enter")
    expect(page.locator("main")).to_contain_text("No task matches")
    expect(page.get_by_role("button", name="Cancel all")).to_have_count(0)


def a_refused_form_is_on_the_screen(dashboard: Dashboard) -> None:
    page = dashboard.open("queue?name=default")
    page.locator("summary", has_text="Queue limits").click()
    page.locator("details[open] [name=concurrency]").fill("abc")
    page.locator("details[open] [name=reason]").fill("a test")
    page.get_by_role("button", name="Change limits").click()
    expect(page.get_by_role("alert")).to_be_in_viewport()
    expect(page.locator("details[open] [name=concurrency]")).to_have_value("abc")


def an_inline_step_shows_its_outcome(dashboard: Dashboard) -> None:
    history = dashboard.open(f"task?id={WORKFLOW}").locator(".history")
    expect(history).to_contain_text("not yet")
    expect(history).not_to_contain_text("retrying")


def a_page_that_stands_still_never_looks_calm(dashboard: Dashboard) -> None:
    selected, cut_off = dashboard.open(), dashboard.open()
    expect(selected.locator("h1")).to_have_text("No problems.")
    selected.locator("h1").select_text()
    cut_off.route("**/overview*", lambda request: request.abort())
    cut_off.route(dashboard.url, lambda request: request.abort())
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{PORT}/stop-worker", b"")
    for page, headline in [(selected, "No worker is serving default"), (cut_off, "server is not responding")]:
        expect(page.get_by_role("alert")).to_contain_text(headline)
        expect(page.locator("main.stale")).to_be_visible()
        expect(page.locator("link[rel=icon]")).to_have_attribute("href", "icon-failing.svg")
        assert headline in page.title(), page.title()

    selected.evaluate("getSelection().removeAllRanges()")
    expect(selected.locator("main:not(.stale) h1")).to_have_text("No worker is serving default.")


with chromium() as browser:
    served = Dashboard(browser, PORT)
    a_bulk_action_counts_the_filter_that_is_only_typed(served)
    a_refused_form_is_on_the_screen(served)
    an_inline_step_shows_its_outcome(served)
    a_page_that_stands_still_never_looks_calm(served)
    assert not served.errors, served.errors
