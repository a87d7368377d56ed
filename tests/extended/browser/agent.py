"""Drives the `agent` example, whose worker is killed in a call of the model, in a tool and during the approval."""
import os
import tempfile
from contextlib import ExitStack

from playwright.sync_api import expect
from shop import chromium, start

ANSWER = [
    "I am sorry to hear that. Let me look up your order, which takes a moment.",
    "Searching the orders: found",
    "Your parcel was lost on its way, so I would like to refund it.",
    "Refunding: refunded",
    "The money is on its way back to you.",
]
expect.set_options(timeout=120_000)


def ask(page):
    before = page.locator("article").count()
    page.get_by_role("button", name="Ask").click()
    return page.locator("article").nth(before)


with ExitStack() as stack:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    log = stack.enter_context(open(os.path.join(folder, "workers.log"), "a+"))
    address = start(stack, "AGENT_EXAMPLE", folder).stdout.readline().split()[-1].replace("127.0.0.1", "shop.test")
    worker = start(stack, "AGENT_WORKER", folder, log)
    page = stack.enter_context(chromium()).new_page()
    page.goto(address)

    conversation = ask(page)
    paragraphs = conversation.locator("p:not(:empty)")
    for reached, is_cut_off in [(paragraphs.first, 0), (paragraphs.nth(1), 1), (conversation.locator("legend"), None)]:
        expect(reached).to_be_visible()
        worker.kill()
        if is_cut_off is not None:
            assert reached.inner_text() != ANSWER[is_cut_off], "the worker was killed too late"
        else:
            page.reload()
            expect(paragraphs).to_have_text(ANSWER[:3])
            conversation.get_by_role("button", name="Allow").click()
            expect(conversation.get_by_role("button", name="Deny")).to_be_disabled()
        worker = start(stack, "AGENT_WORKER", folder, log)
    expect(conversation.locator("output")).to_have_text("Done.")
    expect(paragraphs).to_have_text(ANSWER)
    expect(conversation.locator("fieldset")).to_be_hidden()
    log.seek(0)
    text = log.read()
    assert (text.count("the model has replied"), text.count("the tool has returned")) == (3, 2), text

    # A cancellation removes the unfinished reply.
    stopped = ask(page)
    expect(stopped.locator("p")).to_contain_text("I am")
    stopped.get_by_role("button", name="Stop").click()
    expect(stopped.locator("output")).to_have_text("Stopped.")
    expect(stopped.locator("p")).to_have_text("")

    page.route("**/*", lambda request: request.abort(), times=1)
    page.get_by_role("button", name="Ask").click()
    expect(page.get_by_role("alert")).to_have_text("That did not work. Please try again.")

    conversation.get_by_role("link", name="History").click()
    expect(page.locator(".history")).to_contain_text("attempt 1 failed: its worker was lost")
