// Refreshes the cluster page and follows a topic. Everything else works without this script.
// The server renders all content: this file only moves elements of a fetched page into the current one.
"use strict";

const REFRESH_MS = 2000;
const FOLLOW_MS = 1000;
const FOLLOWED_ROWS_MAX = 500;

const byId = (id, page = document) => page.getElementById(id);

function note(className, text) {
  return Object.assign(document.createElement("p"), { className, textContent: text });
}

// Fetches a page and shows its warnings. Returns null if the node does not respond.
async function load(address) {
  try {
    const response = await fetch(address, { signal: AbortSignal.timeout(15000) });
    if (response.redirected) {
      // The session has ended.
      location.reload();
      return null;
    }
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const warnings = byId("warnings", page);
    if (warnings.innerHTML !== byId("warnings").innerHTML) byId("warnings").replaceWith(warnings);
    return page;
  } catch {
    byId("warnings").replaceChildren(note("banner bad", "The node does not respond. This page is out of date."));
    return null;
  }
}

// Runs a step with pauses in between, while the tab is visible.
async function repeat(pauseMs, step) {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    if (!document.hidden) await step();
  }
}

async function refresh() {
  const fresh = byId("live", (await load(location.href)) ?? document);
  const old = byId("live");
  const isInUse = String(getSelection()) !== "" || old.querySelector(":focus-visible");
  if (!fresh || fresh === old || isInUse) return;
  const scrolled = [...old.querySelectorAll(".table")].map((table) => table.scrollLeft);
  old.replaceWith(fresh);
  fresh.querySelectorAll(".table").forEach((table, index) => (table.scrollLeft = scrolled[index] ?? 0));
}

async function follow() {
  if (byId("follow").ariaPressed !== "true") return;
  const rows = byId("rows");
  const page = await load(rows.dataset.follow);
  const fresh = page && byId("rows", page);
  if (!fresh) return;
  rows.dataset.follow = fresh.dataset.follow;
  if ("skipped" in fresh.dataset) rows.prepend(note("gap", "Records arrived faster than they can be shown. Some are left out here."));
  rows.prepend(...fresh.children);
  while (rows.children.length > FOLLOWED_ROWS_MAX) rows.lastElementChild.remove();
  if (rows.children.length > 0) byId("nothing")?.remove();
  byId("count").textContent = `Records shown: ${rows.querySelectorAll(".record").length}`;
}

if (byId("live")) repeat(REFRESH_MS, refresh);

const button = byId("follow");
if (button) {
  button.hidden = false;
  button.addEventListener("click", () => (button.ariaPressed = String(button.ariaPressed !== "true")));
  repeat(FOLLOW_MS, follow);
}
