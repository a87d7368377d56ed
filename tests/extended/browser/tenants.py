"""Drives the `tenants` example: two plans, and a worker that is killed in the middle of an answer."""
import shutil
import tempfile
from contextlib import ExitStack

from playwright.sync_api import expect
from shop import chromium, start

WORDS = [f"word{number}" for number in range(50)]
expect.set_options(timeout=120_000)


def ask(page, tenant, kind):
    page.get_by_label("Tenant").select_option(tenant)
    page.get_by_role("button", name=kind).click()
    article = page.locator("article", has_text=f"{kind.lower()} for {tenant}")
    expect(article).to_be_visible()
    return article


with ExitStack() as stack:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    shutil.copy("examples/tenants/dtq.toml", folder)
    address = start(stack, "TENANTS_EXAMPLE", folder).stdout.readline().split()[-1].replace("127.0.0.1", "shop.test")
    worker = start(stack, "TENANTS_WORKER", folder)
    browser = stack.enter_context(chromium())
    page = browser.new_page()
    page.goto(address)
    page.get_by_label("Text").fill(" ".join(WORDS))

    # The free plan runs one of a tenant's tasks at a time, and the paid plan several.
    translation = ask(page, "ada", "Translate")
    expect(translation.locator("p")).to_contain_text("WORD0 WORD1")
    summary = ask(page, "ada", "Summarize")
    paid = ask(page, "acme", "Summarize")
    expect(paid.locator("p")).to_contain_text("word0 word2")
    worker.kill()
    expect(summary.locator("b")).to_have_text("queued, attempt 1")
    expect(translation.locator("b")).to_have_text("running, attempt 1")
    assert "WORD49" not in translation.inner_text()

    dashboard = browser.new_page()
    dashboard.goto(f"{address}/{translation.locator('a').get_attribute('href')}")
    start(stack, "TENANTS_WORKER", folder)
    expect(translation.locator("b")).to_have_text("running, attempt 2")
    expect(translation.locator("b")).to_have_text("50 words")
    expect(translation.locator("p")).to_have_text(" ".join(WORDS).upper())
    for article in (summary, paid):
        expect(article.locator("b")).to_have_text("25 words")
        expect(article.locator("p")).to_have_text(" ".join(WORDS[::2]))

    # The dashboard has followed both attempts.
    expect(dashboard.locator("h1")).to_contain_text("succeeded")
    log = [line.split()[1] for line in dashboard.locator("#log pre").inner_text().splitlines()]
    assert log.count("WORD0") == 2 and log[-50:] == [word.upper() for word in WORDS], log
