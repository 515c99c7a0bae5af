// Renews a page in place, filters lists while people type, and reads charts by keyboard. Pages work without this.
"use strict";

const PERIOD_MS = 5000;
// Longer than a manager waits for the leader, and long enough for a slow line.
const TIMEOUT_MS = 30000;

document.documentElement.classList.add("script");

// Makes a node like another one. It stays the same node, and so keeps the focus, what was typed and what was selected.
function adjust(node, wanted) {
  if (node.nodeType !== Node.ELEMENT_NODE) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return;
  }
  if (node.hasAttribute("data-own") || (node.dataset.digest && node.dataset.digest === wanted.dataset.digest)) return;
  const isPeoples = (name) => name === "open" || name === "data-read";
  for (const { name } of [...node.attributes]) if (!wanted.hasAttribute(name) && !isPeoples(name)) node.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (node.getAttribute(name) !== value && !isPeoples(name)) node.setAttribute(name, value);

  // A row with a key is never turned into another object's row: its check box would then select that object.
  const kind = (child) => `${child.nodeName} ${child.dataset?.key ?? ""}`;
  const spare = new Map();
  for (const child of node.childNodes) spare.set(kind(child), [...(spare.get(kind(child)) ?? []), child]);
  const pairs = [...wanted.childNodes].map((child) => [spare.get(kind(child))?.shift(), child]);
  for (const unused of [...spare.values()].flat()) unused.remove();
  pairs.forEach(([own, child], place) => {
    if (own) adjust(own, child);
    if (node.childNodes[place] !== (own ?? child)) node.insertBefore(own ?? child, node.childNodes[place] ?? null);
  });
}

function showStale(why) {
  document.body.classList.toggle("old", Boolean(why));
  for (const text of document.querySelectorAll(".stale .why")) text.textContent = why;
  for (const link of document.querySelectorAll(".stale [data-origin]")) link.href = link.dataset.origin + location.pathname + location.search;
}

let running = null;

// Fetches the parts that differ from those that are shown.
async function renew() {
  running?.abort();
  const own = (running = new AbortController());
  const shown = new Map([...document.querySelectorAll("[data-digest]")].map((part) => [part.dataset.digest, part]));
  const address = new URL(location);
  address.searchParams.set("have", [...shown.keys()].join("."));
  try {
    const answer = await fetch(address, { signal: AbortSignal.any([own.signal, AbortSignal.timeout(TIMEOUT_MS)]) });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const isWaiting = document.body.classList.contains("alone");
    if (answer.redirected || (isWaiting && answer.ok)) return location.reload();
    if (!answer.ok && !isWaiting) return showStale(`${page.querySelector(".notice, main p")?.textContent ?? "its manager cannot show it"}.`);
    for (const same of page.querySelectorAll("[data-same]")) same.replaceWith(shown.get(same.dataset.digest).cloneNode(true));
    const focus = document.activeElement;
    adjust(document.body, page.body);
    // A row that moves loses the focus.
    if (focus !== document.activeElement && focus.isConnected) focus.focus({ preventScroll: true });
  } catch {
    if (!own.signal.aborted) showStale("its manager does not respond.");
  } finally {
    if (running === own) running = null;
  }
}

// A form is not renewed, which would keep its session alive. It is only told that its manager is gone, before it is sent there.
async function probe() {
  const answer = await fetch(location.pathname, { method: "OPTIONS", signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
  showStale(answer ? "" : "its manager does not respond.");
}

async function tick() {
  if (!document.hidden && !running) await (document.querySelector("main[data-live]") ? renew() : document.querySelector(".stale") && probe());
  setTimeout(tick, PERIOD_MS);
}
setTimeout(tick, PERIOD_MS);

// A form that the browser has kept would count as sent already.
addEventListener("pageshow", ({ persisted }) => persisted && document.querySelector("[name=once]") && location.reload());

document.addEventListener("input", ({ target }) => {
  if (target.form?.matches(".filters")) {
    history.replaceState(null, "", `?${new URLSearchParams(new FormData(target.form))}`);
    renew();
  } else if (target.matches(".all")) {
    for (const box of target.form.querySelectorAll("tbody [type=checkbox]")) box.checked = target.checked;
  }
});

document.addEventListener("click", ({ target }) => {
  const button = target.closest("[data-fill]");
  for (const [name, value] of new URLSearchParams(button?.dataset.fill)) {
    if (button.form.elements[name]) button.form.elements[name].value = value;
  }
});

// Shows the values of one moment of a chart in place of its legend; of none, the legend again.
function read(plot, moment) {
  plot.querySelector("[data-read]")?.removeAttribute("data-read");
  moment?.setAttribute("data-read", "");
  plot.closest(".chart").querySelector(".value").textContent = moment?.textContent ?? "";
}

document.addEventListener("pointerover", ({ target }) => target.matches(".moment") && read(target.closest(".plot"), target));
document.addEventListener("pointerout", ({ target, pointerType }) => {
  if (target.matches(".moment") && pointerType === "mouse") read(target.closest(".plot"), null);
});
document.addEventListener("focusout", ({ target }) => target.matches(".plot") && read(target, null));
document.addEventListener("keydown", (event) => {
  if (!event.target.matches(".plot")) return;
  const all = [...event.target.querySelectorAll(".moment")];
  const at = all.findIndex((moment) => moment.hasAttribute("data-read"));
  const last = all.length - 1;
  const next = { ArrowLeft: at < 0 ? last : Math.max(at - 1, 0), ArrowRight: at < 0 ? last : Math.min(at + 1, last), Home: 0, End: last }[event.key];
  if (next === undefined) return;
  event.preventDefault();
  read(event.target, all[next]);
});
