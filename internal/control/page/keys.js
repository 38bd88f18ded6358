// The lists of in-flight requests and of failed operations, which can be searched and resolved
// in bulk.

import { initDialog } from "./dialog.js";
import { dropReclaimed, errorGroups, errorScan, initErrors, loadErrors, searchErrors, stopErrors } from "./errors.js";
import { byId, causeOf, clockTime, count, element, plural, relativeTime, requestDetails, requestLine, setText, formatDuration } from "./format.js";
import { find, followKey, initLookup } from "./lookup.js";
import { sharedNote } from "./references.js";
import { confirmExecuted, confirmRelease } from "./resolve.js";
import { advanceScan, isComplete, isSearching, groupsOf, matchesSearch, maxKeys, oldest, selection, setSearch, staleFor, total } from "./scan.js";
import { followResolutions, initSubmit } from "./submit.js";

const maxInFlight = 20;
const maxTotals = 5;
const longList = 20; // more keys than this are easier to check in a file
const oldScan = 30; // seconds after which the list of unknown outcomes shows its age

let proxy; // {call, now, readOnly, refresh, showErrors}
let listError; // why the last scan for unfinished keys failed

// cell returns a table cell. Its label is shown on narrow screens, and its tooltip has any text that
// does not fit.
function cell(label, content, cls) {
  const td = element("td", "", cls);
  td.dataset.label = label;
  if (content) td.append(content);
  td.title = td.textContent;
  return td;
}

// failedRow returns the table row for an unknown outcome or a recorded error.
function failedRow(k) {
  const box = element("input");
  box.type = "checkbox";
  box.tabIndex = -1;
  box.ariaLabel = "Select " + (k.reference || k.key_hash.slice(0, 8));
  const reference = cell("Reference", k.reference, "reference");
  if (k.reference_inexact) reference.prepend(element("span", "(truncated or altered) ", "note"));
  reference.append(element("span", "", "shared"));
  const row = element("tr");
  row.append(
    cell("", box), reference, cell("Request", requestLine(k), "path"),
    cell("Route", k.route || "unknown route"), cell("Cause", causeOf(k) || "unreadable"),
    cell("Age", element("time")), cell("Time", k.since && clockTime(k.since)),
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
  const name = (k) => k.key_hash + " " + k.since + " " + causeOf(k); // a key that has changed gets a new row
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

// showTotals shows the number of failed operations for each route, by cause.
function showTotals(groups) {
  const routes = Map.groupBy(groups, (group) => group.route);
  const describe = (group) => count(group.count) + (group.state === "completed" ? " with status " : " ") + group.cause;
  const lines = [...routes].map(([route, causes]) => [route, causes.map(describe).join(", ")]);
  const text = JSON.stringify(lines);
  if (byId("totals").dataset.text === text) return;
  byId("totals").dataset.text = text;
  byId("totals").replaceChildren(...lines.slice(0, maxTotals).map(([route, causes]) => {
    const li = element("li");
    li.append(element("strong", route), ": " + causes);
    return li;
  }), ...(lines.length > maxTotals ? [element("li", "and " + (lines.length - maxTotals) + " more routes")] : []));
}

// unknownNote describes the scan for unknown outcomes, which has found n.
function unknownNote(n) {
  if (listError) return "Could not list keys. " + listError.message;
  const found = count(n) + (n === 1 ? " outcome is" : " outcomes are") + " unknown.";
  if (!isComplete()) return "Still scanning. " + (n > 0 ? found : "");
  const age = staleFor() > oldScan ? " The last scan was " + formatDuration(staleFor()) + " ago." : "";
  return (n > 0 ? found : "No unknown outcomes.") + age + (isSearching() ? " Still searching." : "");
}

// showErrorScan describes the scan for recorded errors, which has found n.
function showErrorScan(n) {
  const { asOf, running, pages, found, error } = errorScan();
  const age = asOf && formatDuration((proxy.now() - asOf) / 1000) + " ago";
  let text = "Recorded errors, such as a 500, also block retries. They are not loaded, because that may scan the whole store.";
  if (running) text = "Scanning for recorded errors: " + count(total(found)) + " found in " + plural(pages, "page") + " of keys so far.";
  else if (asOf) text = (error ? error + " " : "") + plural(n, "recorded error") + " as of " + new Date(asOf).toLocaleTimeString() + ". Newer ones need another scan.";
  else if (error) text = error + " The list of recorded errors is incomplete.";
  setText(byId("errors-note"), text);
  byId("errors-note").dataset.tone = error ? "bad" : "";
  byId("errors-note").ariaLive = running ? "off" : "polite";
  byId("errors-progress").hidden = !running;
  setText(byId("load-errors"), running ? "Stop" : asOf ? "Scan again" : "Load recorded errors");
  proxy.showErrors({ n, age, running });
}

// matchNote says what the table leaves out, given the number of keys that match the filters.
function matchNote(matches, all) {
  if (matches > maxKeys) return "The oldest " + count(maxKeys) + " are shown.";
  const filtered = all > 0 || byId("search").value.trim() !== "";
  if (matches > 0 || !filtered) return "";
  const { asOf, running } = errorScan();
  const scanned = asOf && !running && isComplete() && !isSearching() && !listError;
  return scanned ? "None of these keys match. A key that has failed since the scan may be missing." : "No match so far, but not all keys have been searched.";
}

// show renders the results of both scans with the filters applied, and returns the number of unknown
// outcomes.
function show() {
  const unknown = groupsOf("unknown");
  const running = groupsOf("in_progress");
  dropReclaimed([...unknown, ...running].flatMap((group) => group.keys));
  const errors = errorGroups();
  const failed = [...unknown, ...errors];

  const [route, cause, age] = ["filter-route", "filter-cause", "filter-age"].map((id) => byId(id).value);
  options(byId("filter-route"), failed.map((group) => group.route));
  options(byId("filter-cause"), failed.map((group) => group.cause));
  showTotals(failed);
  const seconds = (k) => (proxy.now() - Date.parse(k.since)) / 1000;
  const matches = (k) => matchesSearch(k) && (age === "" || (age < 0 ? seconds(k) <= -age : seconds(k) > age));
  const groups = failed.filter((group) => (!route || group.route === route) && (!cause || group.cause === cause));
  const found = oldest(groups, matches);
  fill(byId("keys"), found.slice(0, maxKeys), failedRow, proxy.now());
  for (const row of byId("keys").children) setText(row.querySelector(".shared"), sharedNote(row.key));

  byId("export").hidden = total(failed) <= longList;
  setText(byId("keys-note"), unknownNote(total(unknown)));
  byId("keys-note").dataset.tone = listError ? "bad" : "";
  showErrorScan(total(errors));
  setText(byId("match-note"), matchNote(found.length, total(failed)));
  showSelection();

  const n = total(running);
  const ago = staleFor(); // ages are as of the scan, because most of these requests have since completed
  fill(byId("in-flight"), oldest(running).slice(0, maxInFlight), inFlightRow, proxy.now() - 1000 * ago);
  const when = ago < 5 ? "." : " " + formatDuration(ago) + " ago.";
  const note = n === 0 ? "No requests in flight." : count(n) + " in flight" + when + (n > maxInFlight ? " The oldest " + maxInFlight + " are shown." : "");
  setText(byId("in-flight-note"), listError ? "" : note);
  return total(unknown);
}

// listKeys refreshes the unfinished keys. It returns the number of unknown outcomes and whether the
// scan may find more.
export async function listKeys() {
  try {
    await advanceScan(proxy.call);
  } catch (error) {
    if (error.status !== 401) {
      listError = error;
      show();
    }
    throw error;
  }
  listError = undefined;
  return { unknown: show(), more: !isComplete() };
}

// followKeys reads the keys that the page shows outside its lists again, in the background.
export function followKeys() {
  followKey();
  followResolutions();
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
  initSubmit(p, show);
  initErrors(p, show);
  initDialog();
  byId("load-errors").addEventListener("click", () => (errorScan().running ? stopErrors() : loadErrors()));
  byId("filter").addEventListener("change", show);
  byId("search").addEventListener("input", () => {
    setSearch(byId("search").value);
    searchErrors();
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
  byId("release").addEventListener("click", () => confirmRelease(selected(), byId("resolved"), hiddenCount()));
  byId("executed").addEventListener("click", () => confirmExecuted(selected(), byId("resolved"), hiddenCount()));
}
