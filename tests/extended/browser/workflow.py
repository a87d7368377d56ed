"""Checks the pages of three workflows. With a folder in DTQ_TEST_SCREENSHOTS, it stores their pictures there."""
import os
import sys

from playwright.sync_api import expect
from shop import Dashboard, check_layout, chromium

PORT, SHORT, LONG, TRIP = sys.argv[1:]
ROWS = ".history tbody tr:not(.details)"


def fits(page, name):
    width = page.viewport_size["width"]
    if folder := os.environ.get("DTQ_TEST_SCREENSHOTS"):
        # `workflow-3-1440.png` is the picture in docs/images. The footer has the path of a temporary file.
        area = {"x": 0, "y": 0, "width": width, "height": page.locator("footer").bounding_box()["y"]}
        page.screenshot(path=f"{folder}/{name}-{width}.png", clip=area, full_page=True)
    check_layout(page)
    # A page has at most 50 events, each with a line for its arguments.
    assert page.evaluate("document.documentElement.scrollHeight") < 3000, (name, width)
    assert len(page.content()) < 60_000, (name, width)


def three_steps_show_results_errors_and_waits(dashboard, width):
    page = dashboard.open(f"task?id={SHORT}", width=width)
    expect(page.locator(ROWS)).to_have_count(5)
    for text in ['"receipt 17"', "550 mailbox unavailable", "signal approved", "waiting until"]:
        expect(page.locator(".history").get_by_text(text)).to_be_in_viewport()
    fits(page, "workflow-3")
    page.get_by_role("link", name="send_receipt").click()
    expect(page.locator("h1")).to_contain_text("send_receipt failed")
    fits(page, "workflow-step")
    page.get_by_text("Open workflow").click()
    page.locator("summary", has_text="Send signal").click()
    fits(page, "workflow-signal")
    for path in ("overview", "tasks"):
        page.goto(path)
        fits(page, f"workflow-{path}")


def any_of_10_000_steps_is_two_links_away(dashboard, width):
    page = dashboard.open(f"task?id={LONG}", width=width)
    expect(page.get_by_text("the row has no price")).to_be_visible()
    assert page.locator(ROWS).count() < 30
    fits(page, "workflow-10000")
    page.get_by_role("link", name="7,001–7,500").click()
    page.get_by_role("link", name="7,051–7,100").click()
    expect(page.locator(ROWS)).to_have_count(50)
    expect(page.locator(ROWS).first).to_contain_text("7050")
    fits(page, "workflow-range")


def a_trip_in_an_outage_says_what_it_waits_for(dashboard, width):
    page = dashboard.open(f"task?id={TRIP}", width=width)
    expect(page.locator(".lead")).to_contain_text("the result of hotel, to undo it")
    history = page.locator(".history")
    expect(history).to_contain_text("undoes flight: succeeded")
    for text in ["its timeout of 3s has passed", "the hotel refuses connections", "the car cannot be returned", '{"item":"hotel"}']:
        expect(history.get_by_text(text)).to_be_visible()
    fits(page, "workflow-outage")


def a_signal_is_sent_from_a_phone(dashboard):
    page = dashboard.open(f"task?id={SHORT}", width=390)
    page.locator("summary", has_text="Send signal").click()
    expect(page.locator("[name=signal]")).to_have_value("approved")
    page.locator("[name=value]").fill('"ann"')
    page.get_by_role("button", name="Send", exact=True).click()
    expect(page.locator("h1")).to_contain_text("fulfill_order succeeded")
    expect(page.locator(".history")).to_contain_text('received "ann"')


with chromium() as browser:
    served = Dashboard(browser, PORT)
    for pixels in (1440, 900, 390):
        three_steps_show_results_errors_and_waits(served, pixels)
        any_of_10_000_steps_is_two_links_away(served, pixels)
        a_trip_in_an_outage_says_what_it_waits_for(served, pixels)
    a_signal_is_sent_from_a_phone(served)
    assert not served.errors, served.errors
