"""Makes the pictures in docs/images. With a folder in DTQ_TEST_SCREENSHOTS: all pages in three widths and both themes."""
import itertools
import os

from shop import ROOT, running

OF_DOCS = [("overview", 1440, "light"), ("queue", 1440, "dark"), ("failures", 1440, "light")]

with running() as shop:
    paths = {name: name for name in ("overview", "failures", "tasks", "workers", "schedules", "activity")}
    paths["queue"] = "queue?name=gateway"
    paths["task"] = shop.open().locator(".facts a").first.get_attribute("href")
    everything = itertools.product(paths, (1440, 900, 390), ("light", "dark"))
    requested = os.environ.get("DTQ_TEST_SCREENSHOTS")
    folder, pictures = (requested, everything) if requested else (ROOT / "docs/images", OF_DOCS)
    page = shop.open()
    # The version is known once a real worker has failed.
    page.get_by_text("only 1.8.0").first.wait_for()
    for name, width, theme in pictures:
        page.set_viewport_size({"width": width, "height": 844})
        page.emulate_media(color_scheme=theme)
        page.goto(paths[name])
        # The footer has the path of a temporary file.
        height = 844 if width < 800 else min(page.locator("footer").bounding_box()["y"], 1000)
        area = {"x": 0, "y": 0, "width": width, "height": height}
        page.screenshot(path=f"{folder}/{name}-{width}-{theme}.png", clip=area, full_page=width >= 800)
