// The dashboard works without this script. It adds live updates, the cursor of the time axis, keys and the copy button.
// It never reads the clock of the browser: all times come from the store.

const find = selector => document.querySelector(selector);

// ---- Live updates

const INTERVAL = 5000;

// Changes only the nodes that differ, so that focus and scroll position stay.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeName !== fresh.nodeName || old.nodeType !== Node.ELEMENT_NODE) return old.replaceWith(fresh);
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const olds = [...old.childNodes], freshes = [...fresh.childNodes];
  freshes.forEach((child, i) => olds[i] ? patch(olds[i], child) : old.append(child));
  olds.slice(freshes.length).forEach(child => child.remove());
}

// Rows must not move while a person fills in a form, or has selected tasks or text.
const isInUse = () => find("details[open], input:checked") || !getSelection().isCollapsed;

// Keeps the old data, in grey, below a sentence. The tab no longer looks calm either.
function showStale(headline, detail) {
  const notice = find("#stale") ?? Object.assign(document.createElement("p"), { id: "stale", role: "alert" });
  const time = find("header time");
  const bold = Object.assign(document.createElement("b"), { textContent: headline });
  notice.replaceChildren(bold, ` ${time ? `This page was last updated at ${time.textContent}.` : ""} ${detail}`);
  find("main").classList.add("stale");
  find("main").before(notice);
  document.title = `${headline.replace(/\.$/, "")} · dtq`;
  find("link[rel=icon]").href = "icon-failing.svg";
}

const textOf = (page, selector) => page.querySelector(selector)?.textContent ?? "";

// What a page says at a glance. Its numbers may change without notice while it is in use.
const verdictOf = page => [...page.querySelectorAll("main :is(h1, h2)")].map(heading => heading.className).join()
  + textOf(page, "h1").replace(/[\d,:]+/g, "") + page.querySelector("link[rel=icon]").getAttribute("href");

async function refresh() {
  if (!find("main[data-live]")) return;
  const response = await fetch(location.href, { signal: AbortSignal.timeout(20000) });
  if (response.redirected && !isInUse()) return location.assign(response.url);
  if (response.redirected) return showStale("Your session has ended.", "Reload the page to log in.");
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (!page.querySelector("header .home")) throw new Error(`status ${response.status}`);
  if (response.status >= 500 && find("header time")) return showStale(textOf(page, "h1"), textOf(page, "dd"));
  if (isInUse()) {
    const why = "It stands still while a form is open or something is selected.";
    if (find("#stale") || verdictOf(page) !== verdictOf(document)) {
      showStale(textOf(page, "h1.bad") || "This page is out of date.", why);
    } else if (find("header time") && !find("header time").title) {
      Object.assign(find("header time"), { title: why }).prepend("as of ");
    }
    return;
  }
  find("#stale")?.remove();
  // The stream of a task keeps its log up to date.
  if (find("#log")) page.querySelector("#log")?.replaceWith(find("#log").cloneNode(true));
  // The stream has ended with an error, or the task was requeued.
  if (updates?.readyState === EventSource.CLOSED && (!hasFinished || page.querySelector("[data-unfinished]"))) watchTask();
  for (const part of ["title", "link[rel=icon]", "header", "main", "footer"]) patch(find(part), page.querySelector(part));
}

// A hidden page is refreshed too, because its tab shows whether there is a problem.
const refreshOrReport = () => refresh().catch(error => showStale("The dashboard's server is not responding.", error.message));
const keepFresh = () => setTimeout(() => refreshOrReport().then(keepFresh), document.hidden ? 6 * INTERVAL : INTERVAL);
keepFresh();
document.addEventListener("visibilitychange", () => document.hidden || refreshOrReport());

// A refused form may be far down its page.
find("details[open] [role=alert]")?.closest("form").scrollIntoView({ block: "center" });

// The result of an action is shown once, and not after a reload.
if (find("#result") && find("main[data-live]")) {
  const address = new URL(location.href);
  address.searchParams.delete("result");
  history.replaceState(null, "", address);
  setTimeout(() => find("#result").remove(), 6 * INTERVAL);
}

// Follows the task of the page. Browsers allow few connections to a host, so a hidden page has none.
let updates, hasFinished;

function watchTask() {
  updates?.close();
  hasFinished = false;
  if (document.hidden || !find("#log")) return;
  updates = new EventSource(find("#log").dataset.watch);
  const on = (name, handle) => updates.addEventListener(name, event => handle(JSON.parse(event.data)));

  let hasLines = false;
  function addLine(text) {
    if (!hasLines) find("#log pre").replaceChildren();
    hasLines = true;
    find("#log").hidden = false;
    find("#log pre").append(`${text}\n`);
  }
  // As in `line_text`.
  const lineText = ({ step, text, is_first }) => step ? `${step.task}: ${text || (is_first ? "(no result)" : "")}` : text;
  on("log", line => addLine(`${line.at.slice(11, 19)} ${lineText(line)}`));
  on("skipped", () => addLine("Some lines are no longer stored."));

  // The server shares a page among its visitors for two seconds.
  let timer;
  const refreshSoon = () => timer ??= setTimeout(() => { timer = undefined; refreshOrReport(); }, 2000);
  on("progress", ({ done, message }) => find("#progress")?.replaceChildren(`${(done * 100).toFixed(1)}% ${message}`));
  on("status", refreshSoon);
  on("finished", () => { updates.close(); hasFinished = true; refreshSoon(); });
}
watchTask();
document.addEventListener("visibilitychange", watchTask);

// A bulk action continues while its page is open. The pause lets the browser show the progress.
if (find("#next-part")) {
  const timer = setTimeout(() => find("#next-part").submit(), 200);
  addEventListener("beforeunload", () => clearTimeout(timer));
}

// ---- The numbers at the pointer

const cursor = document.createElement("div");
const numbers = document.createElement("output");
cursor.className = "cursor";
cursor.append(numbers);

document.addEventListener("pointermove", event => {
  const chart = event.target.closest?.("td.chart")?.querySelector(".bars");
  if (!chart) return cursor.remove();
  const table = chart.closest("table"), from = table.getBoundingClientRect(), box = chart.getBoundingClientRect();
  const [start, interval, bars] = ["start", "interval", "bars"].map(name => Number(table.dataset[name]));
  const bar = Math.max(0, Math.min(bars - 1, Math.floor((event.clientX - box.left) / box.width * bars)));
  const [, day, month, , time] = new Date(start + bar * interval).toUTCString().split(" ");
  const parts = [(interval * bars > 86400000 ? `${day} ${month} ` : "") + time.slice(0, 5)];
  chart.dataset.names.split(",").forEach((name, side) => {
    const value = Number(chart.dataset[side ? "down" : "up"]?.split(" ")[bar]);
    if (!Number.isNaN(value)) parts.push(`${value.toLocaleString("en")} ${name}`);
  });
  numbers.value = parts.join("   ");
  numbers.style.top = `${box.bottom - from.top + 2}px`;
  cursor.style.left = `${box.left - from.left + (bar + 0.5) * box.width / bars}px`;
  cursor.classList.toggle("left", bar > bars / 2);
  table.append(cursor);
});

// ---- Keys and buttons

let previousKey;

document.addEventListener("keydown", event => {
  if (event.key === "Escape") find("details[open]")?.removeAttribute("open");
  if (event.target.matches("input, textarea") || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "/") {
    event.preventDefault();
    (find("#filter") ?? find("header input")).focus();
  }
  if (event.key === "?") find("#keys").togglePopover();
  if (previousKey === "g" && /^[a-z]$/.test(event.key)) find(`nav a[href^=${event.key}]`)?.click();
  previousKey = event.key;
});

document.addEventListener("click", ({ target }) => {
  if (!target.closest("details[open], input")) find("details[open]")?.removeAttribute("open");
  if (!target.matches(".copy")) return;
  // navigator.clipboard does not exist over plain HTTP.
  getSelection().selectAllChildren(target.previousElementSibling);
  if (document.execCommand("copy")) target.textContent = "Copied";
  getSelection().removeAllRanges();
});
