// The lists of in-flight requests and of unknown outcomes, which can be searched and resolved
// in bulk.

import { byId, clockTime, count, element, relativeTime, requestDetails, setText, formatDuration } from "./format.js";
import { advanceScan, isComplete, isSearching, groupsOf, matchesSearch, maxKeys, oldest, selection, setSearch, sharedNote, staleFor, total } from "./scan.js";
import { confirmExecuted, confirmRelease, initResolve } from "./resolve.js";
import { find, initLookup } from "./lookup.js";

const maxInFlight = 20;
const maxTotals = 5;
const longList = 20; // more unknown outcomes than this are easier to check in a file

let proxy; // {call, now, readOnly, refresh}

// cell returns a table cell. Its label is shown on narrow screens, and its tooltip has any text that
// does not fit.
function cell(label, content, cls) {
  const td = element("td", "", cls);
  td.dataset.label = label;
  if (content) td.append(content);
  td.title = td.textContent;
  return td;
}

// unknownRow returns the table row for an unknown outcome.
function unknownRow(k) {
  const box = element("input");
  box.type = "checkbox";
  box.tabIndex = -1;
  box.ariaLabel = "Select " + (k.reference || k.key_hash.slice(0, 8));
  const reference = cell("Reference", k.reference, "reference");
  if (k.reference_inexact) reference.prepend(element("span", "(truncated or altered) ", "note"));
  reference.append(element("span", "", "shared"));
  const row = element("tr");
  row.append(
    cell("", box), reference, cell("Request", [k.method, k.path].filter(Boolean).join(" ")),
    cell("Route", k.route || "unknown route"), cell("Cause", k.cause || "unreadable"),
    cell("Age", element("time")), cell("Claimed", k.since && clockTime(k.since)),
    cell("Request ID", k.request_id), cell("Key hash", k.key_hash, "hash"),
  );
  row.addEventListener("click", (event) => {
    if (event.target === box || !getSelection().isCollapsed) return; // selecting text does not select the key
    box.focus();
    box.click();
  });
  return row;
}

// inFlightRow returns the list item for an in-flight request.
function inFlightRow(k) {
  const li = element("li");
  const button = element("button", "Details");
  button.type = "button";
  button.setAttribute("aria-label", "Details of " + k.key_hash.slice(0, 8));
  button.addEventListener("click", () => find(k.key_hash));
  li.append(element("time"), element("strong", k.route || "unknown route"), button, requestDetails(k), element("code", k.key_hash, "hash"));
  return li;
}

// fill updates list to show keys. It reuses existing rows to preserve selected text and focus.
function fill(list, keys, make, now) {
  const name = (k) => k.key_hash + " " + k.since + " " + k.cause; // a key that has changed gets a new row
  const names = new Set(keys.map(name));
  const rows = new Map();
  for (const row of [...list.children]) {
    if (names.has(row.dataset.name)) rows.set(row.dataset.name, row);
    else row.remove();
  }
  let next = list.firstChild;
  for (const k of keys) {
    let row = rows.get(name(k));
    if (!row) {
      row = make(k);
      row.dataset.name = name(k);
      row.key = k;
    }
    if (row === next) next = next.nextSibling;
    else list.insertBefore(row, next);
    const time = row.querySelector("time");
    const when = k.since ? relativeTime(k.since, now) : element("time", "unknown age");
    if (time.textContent !== when.textContent) time.replaceWith(when);
  }
}

const boxes = () => [...byId("keys").querySelectorAll("input")];
const keyOf = (box) => box.closest("tr").key;
const selected = () => [...selection.values()];
const hiddenCount = () => selection.size - boxes().filter((box) => box.checked).length;

// setSelected adds keys to the selection or removes them from it.
function setSelected(keys, checked) {
  for (const k of keys) {
    if (checked) selection.set(k.key_hash, k);
    else selection.delete(k.key_hash);
  }
  showSelection();
}

// showSelection updates the checkboxes and the action buttons.
function showSelection() {
  const all = boxes();
  for (const box of all) box.checked = selection.has(keyOf(box).key_hash);
  const n = selection.size;
  const shown = all.filter((box) => box.checked).length;
  byId("key-table").hidden = all.length === 0;
  byId("selection").hidden = all.length === 0 && n === 0;
  setText(byId("selection-note"), (n > shown ? count(n) + " selected, including " + count(n - shown) + " not shown." : "")
    + (n > maxKeys ? " Select at most " + count(maxKeys) + " at a time." : ""));
  byId("release").hidden = byId("executed").hidden = proxy.readOnly();
  byId("all").checked = shown > 0 && shown === all.length;
  byId("all").indeterminate = shown > 0 && shown < all.length;
  setText(byId("all-text"), "All " + count(all.length) + " shown");
  byId("release").disabled = byId("executed").disabled = n === 0 || n > maxKeys;
  byId("clear").disabled = n === 0;
  setText(byId("release"), n === 0 ? "Release…" : "Release " + count(n) + (n === 1 ? " key…" : " keys…"));
  byId("details").hidden = n !== 1;
  if (!all.some((box) => box.tabIndex === 0) && all.length > 0) all[0].tabIndex = 0; // the whole list is a single tab stop
}

// options sets the options of a select element and preserves its value.
function options(select, names) {
  const all = [...new Set([...names, select.value])].filter(Boolean).sort();
  const old = [...select.options].slice(1).map((o) => o.value);
  if (JSON.stringify(all) === JSON.stringify(old)) return;
  const value = select.value;
  select.replaceChildren(select.options[0], ...all.map((name) => element("option", name)));
  select.value = value;
}

// showTotals shows the number of unknown outcomes for each route, by cause.
function showTotals(groups) {
  const routes = Map.groupBy(groups, (group) => group.route);
  const lines = [...routes].map(([route, causes]) => [route, causes.map((group) => count(group.count) + " " + group.cause).join(", ")]);
  const text = JSON.stringify(lines);
  if (byId("totals").dataset.text === text) return;
  byId("totals").dataset.text = text;
  byId("totals").replaceChildren(...lines.slice(0, maxTotals).map(([route, causes]) => {
    const li = element("li");
    li.append(element("strong", route), ": " + causes);
    return li;
  }), ...(lines.length > maxTotals ? [element("li", "and " + (lines.length - maxTotals) + " more routes")] : []));
}

// show renders the scan's results with the filters applied, and returns the number of unknown
// outcomes.
function show() {
  const unknown = groupsOf("unknown");
  const running = groupsOf("in_progress");
  const [route, cause, age] = ["filter-route", "filter-cause", "filter-age"].map((id) => byId(id).value);
  options(byId("filter-route"), unknown.map((group) => group.route));
  options(byId("filter-cause"), unknown.map((group) => group.cause));
  showTotals(unknown);
  const seconds = (k) => (proxy.now() - Date.parse(k.since)) / 1000;
  const matches = (k) => matchesSearch(k) && (age === "" || (age < 0 ? seconds(k) <= -age : seconds(k) > age));
  const groups = unknown.filter((group) => (!route || group.route === route) && (!cause || group.cause === cause));
  const found = oldest(groups, matches);
  fill(byId("keys"), found.slice(0, maxKeys), unknownRow, proxy.now());
  for (const row of byId("keys").children) setText(row.querySelector(".shared"), sharedNote(row.key));
  const all = total(unknown);
  byId("export").hidden = all <= longList;
  byId("filter").hidden = all === 0;
  setText(byId("keys-note"), (isComplete() ? "" : "Still scanning. ") + (all === 0 ? (isComplete() ? "No unknown outcomes." : "") : count(all) + (all === 1 ? " outcome is" : " outcomes are") + " unknown.")
    + (isSearching() ? " Still searching." : found.length > maxKeys ? " The oldest " + count(maxKeys) + " are shown." : all > 0 && found.length === 0 ? " None match the filters." : ""));
  showSelection();

  const n = total(running);
  const ago = staleFor(); // ages are as of the scan, because most of these requests have since completed
  fill(byId("in-flight"), oldest(running).slice(0, maxInFlight), inFlightRow, proxy.now() - 1000 * ago);
  const when = ago < 5 ? "." : " " + formatDuration(ago) + " ago.";
  setText(byId("in-flight-note"), n === 0 ? "No requests in flight." : count(n) + " in flight" + when + (n > maxInFlight ? " The oldest " + maxInFlight + " are shown." : ""));
  return all;
}

// listKeys refreshes both lists. It returns the number of unknown outcomes and whether the scan may
// find more.
export async function listKeys() {
  const note = byId("keys-note");
  try {
    await advanceScan(proxy.call);
  } catch (error) {
    if (error.status !== 401) {
      show();
      note.dataset.tone = "bad";
      setText(note, "Could not list keys. " + error.message);
      setText(byId("in-flight-note"), "");
    }
    throw error;
  }
  delete note.dataset.tone;
  return { unknown: show(), more: !isComplete() };
}

// showResolved shows the result of a bulk resolution.
function showResolved(summary) {
  setText(byId("resolved"), summary);
  byId("resolved").focus();
}

// moveFocus handles the arrow, Home and End keys in the list.
function moveFocus(event) {
  const all = boxes();
  const i = all.indexOf(event.target);
  const to = { ArrowDown: i + 1, ArrowUp: i - 1, Home: 0, End: all.length - 1 }[event.key];
  if (i < 0 || to === undefined) return;
  event.preventDefault();
  all[to]?.focus();
}

// initKeys registers the event handlers of the lists, the lookup form and the confirmation dialog.
export function initKeys(p) {
  proxy = p;
  initLookup(p);
  initResolve(p);
  byId("filter").addEventListener("change", show);
  byId("search").addEventListener("input", () => {
    setSearch(byId("search").value);
    show();
  });
  byId("all").addEventListener("change", () => setSelected(boxes().map(keyOf), byId("all").checked));
  byId("clear").addEventListener("click", () => setSelected(selected(), false));
  byId("keys").addEventListener("change", ({ target }) => setSelected([keyOf(target)], target.checked));
  byId("keys").addEventListener("keydown", moveFocus);
  byId("keys").addEventListener("focusin", (event) => {
    for (const box of boxes()) box.tabIndex = box === event.target ? 0 : -1;
  });
  byId("details").addEventListener("click", () => find(selected()[0].key_hash));
  byId("release").addEventListener("click", () => confirmRelease(selected(), showResolved, hiddenCount()));
  byId("executed").addEventListener("click", () => confirmExecuted(selected(), showResolved, hiddenCount()));
}
