"""Starts the `dashboard` example and a browser."""
import contextlib
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT = 120_000  # ms; the machine may be busy
expect.set_options(timeout=TIMEOUT)


def check_layout(page):
    """Fails if the page scrolls sideways, if a name, a heading or a number is cut off, or if something is covered."""
    faults = page.evaluate("""() => {
        const shown = selector => [...document.querySelectorAll(selector)].filter(it => it.checkVisibility());
        const box = element => element.getBoundingClientRect();
        const overlaps = (a, b) => a !== b && a.parentNode === b.parentNode
            && box(a).left <= box(b).left && box(b).left < box(a).right;
        const labels = shown(".axis text:not(.event)");
        return Object.entries({
            "too wide": shown("html, dt, th:not(.chart), td.n, td.name").filter(it => it.scrollWidth > it.clientWidth),
            "overlaps": labels.filter(label => labels.some(other => overlaps(label, other))),
            "covers the page": shown(".actions").filter(it => getComputedStyle(it).position === "fixed"),
            "squeezed": shown(".entry h2").filter(it => box(it).width < box(it.parentNode).width / 3),
            "not hidden": shown("[hidden]"),
        }).flatMap(([fault, elements]) => elements.map(it => `${fault}: ${it.textContent.slice(0, 40)}`));
    }""")
    assert not faults, (page.url, page.viewport_size, faults)


class Dashboard:
    def __init__(self, browser, port):
        self.browser, self.errors = browser, []
        # Browsers trust localhost like HTTPS. Another name shows what works over plain HTTP.
        self.url = f"http://shop.test:{port}/"

    def open(self, path="", width=1440, theme="light", **options):
        size = {"width": width, "height": 844 if width < 800 else 900}
        context = self.browser.new_context(viewport=size, color_scheme=theme, base_url=self.url, **options)
        context.set_default_timeout(TIMEOUT)
        page = context.new_page()
        page.on("pageerror", lambda error: self.errors.append(error))
        page.on("console", lambda line: "Content Security Policy" in line.text and self.errors.append(line.text))
        page.goto(self.url + path)
        return page


class Shop(Dashboard):
    def __init__(self, process, browser):
        super().__init__(browser, re.search(r"http://127.0.0.1:(\d+)", process.stdout.readline())[1])
        process.stdout.readline()
        self.process = process

    def roll_back(self):
        print(file=self.process.stdin, flush=True)
        assert "Rolled back" in self.process.stdout.readline()

    def stop(self):
        self.process.send_signal(signal.SIGINT)
        self.process.wait()


@contextlib.contextmanager
def chromium():
    with sync_playwright() as playwright:
        hosts = "--host-resolver-rules=MAP shop.test 127.0.0.1, MAP * ~NOTFOUND"
        arguments = [hosts, "--no-proxy-server", "--disable-gpu", "--disable-quic"]
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=arguments)


@contextlib.contextmanager
def running():
    program = os.environ["DASHBOARD_EXAMPLE"]
    with subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            with chromium() as browser:
                yield Shop(process, browser)
        finally:
            process.send_signal(signal.SIGINT)


def start(stack, program, folder, log=None):
    """Starts the example that an environment variable names, until `stack` is closed."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DTQ_")}
    environment["ADDRESS"] = "127.0.0.1:0"
    output = {"stdout": log, "stderr": log} if log else {"stdout": subprocess.PIPE}
    process = subprocess.Popen([os.environ[program]], cwd=folder, env=environment, text=True, **output)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process
