"""The JavaScript of pages: drawing plots, and refreshing live pages."""

import json
from typing import Final

from psgdsim.report.html.plot_style import CONFIG, HEIGHT

DRAW_JS: Final = f"""
const CONFIG = {json.dumps(CONFIG)};
const hidden = new Set();  // names of curves

function draw(root, size = {{}}) {{
  for (const button of root.querySelectorAll(".legend button"))
    button.setAttribute("aria-pressed", !hidden.has(button.value));
  for (const plot of root.querySelectorAll("figure")) {{
    const {{data, layout}} = JSON.parse(plot.nextElementSibling.textContent);
    for (const trace of data) trace.visible = !hidden.has(trace.legendgroup);
    Plotly.react(plot, data, {{...layout, ...size}}, CONFIG);
  }}
}}

addEventListener("click", ({{target}}) => {{
  const button = target.closest(".legend button");
  if (!button) return;
  if (!hidden.delete(button.value)) hidden.add(button.value);
  draw(button.closest("main"));
}});
addEventListener("beforeprint", () => draw(document, {{width: 340, height: {HEIGHT - 80}}}));
addEventListener("afterprint", () => {{
  draw(document);
  document.querySelectorAll("figure").forEach(Plotly.Plots.resize);
}});
addEventListener("DOMContentLoaded", () => draw(document));
"""
"""Draws the plots, with a legend whose buttons show and hide curves."""

REFRESH_JS: Final = """
const SHORTEST = 2000, PART = 0.1;  // between two requests [ms]; of the time, which the server may be busy with them
let shown;  // the page as the server has sent it

addEventListener("DOMContentLoaded", () => { shown = document.cloneNode(true); });  // before anything is drawn in it

async function refresh() {
  const begin = performance.now();
  await load();
  setTimeout(refresh, Math.max(SHORTEST, (performance.now() - begin) / PART));
}

async function load() {
  const query = location.search;
  try {
    const response = await fetch(location.href);
    if (response.status >= 500) throw response;  // the run has just ended, say: better luck next time
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    document.documentElement.classList.remove("lost");
    if (query !== location.search) return;  // the filter has changed meanwhile
    if (!document.querySelector("body :active")) update(page);  // else a click or a drag would be lost
  } catch {
    document.documentElement.classList.add("lost");
  }
}

function update(page) {
  const [before, after] = [shown, page].map((each) => [...each.body.children]);
  const blocks = [...document.body.children];
  if (before.length !== after.length) {
    document.body.replaceChildren(...after.map((block) => document.importNode(block, true)));
    draw(document);
  } else {
    after.forEach((block, i) => block.isEqualNode(before[i]) || replace(blocks[i], document.importNode(block, true)));
  }
  shown = page;
  showChoices();
}

// Existing plots get the new data, so that they keep their zoom.
function replace(old, block) {
  const plots = [...old.querySelectorAll("figure")], places = [...block.querySelectorAll("figure")];
  if (plots.length === places.length) places.forEach((place, i) => place.replaceWith(plots[i]));
  old.replaceWith(block);
  draw(block);
}

setTimeout(refresh, SHORTEST);
"""
"""Polls the page and replaces the blocks that have changed."""

RUN_LIST_JS: Final = """
const selected = new Set();  // names of runs, escaped for a URL
let typing;

function showChoices() {
  const filter = document.getElementById("filter");
  if (!filter) return;
  if (filter !== document.activeElement) filter.value = new URLSearchParams(location.search).get("filter") ?? "";
  for (const box of document.querySelectorAll(".list input")) box.checked = selected.has(box.value);
  document.getElementById("overlay").disabled = !selected.size;
}

addEventListener("input", ({target}) => {
  if (target.id === "filter") {
    history.replaceState(null, "", `?${new URLSearchParams({filter: target.value})}`);
    clearTimeout(typing);
    typing = setTimeout(load, 200);
  } else if (target.matches(".list input")) {
    target.checked ? selected.add(target.value) : selected.delete(target.value);
    showChoices();
  }
});
addEventListener("click", ({target}) => {
  if (target.id === "overlay") location.href = `/overlay?${[...selected].map((name) => `run=${name}`).join("&")}`;
});
addEventListener("DOMContentLoaded", showChoices);
"""
"""Filters the list of runs, and keeps the selection for an overlay while the list is refreshed."""
