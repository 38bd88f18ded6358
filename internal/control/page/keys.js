// The lists of in-flight requests and of unresolved operations, which can be searched and resolved
// in bulk.

import { guardButton } from "./clicks.js";
import { initDialog } from "./dialog.js";
import { dropReclaimed, errorGroups, errorScan, initErrors, loadErrors, renewErrors, stopErrors } from "./errors.js";
import { byId, causeOf, clockTime, count, element, formatTime, isDecline, plural, relativeTime, requestDetails, requestLine, setText, formatDuration } from "./format.js";
import { find, followKey, initLookup } from "./lookup.js";
import { showMatches } from "./matches.js";
import { sharedNote } from "./references.js";
import { newReport } from "./report.js";
import { confirmExecuted, confirmRelease } from "./resolve.js";
import { describeCause, gatewayStatuses } from "./routes.js";
import { advanceScan, isComplete, isSearching, isStalled, groupsOf, maxKeys, oldest, searchKeys, selection, setSearch, staleFor, total, unknownScan } from "./scan.js";
import { followResolutions, forgetKeys, initSubmit } from "./submit.js";
import { showBlocked } from "./summary.js";

const maxInFlight = 20;
const maxTotals = 5;
const longList = 20; // more keys than this are easier to check in a file
const oldScan = 30; // seconds after which the list of unknown outcomes shows its age

let proxy; // {call, now, counters, status, unreachable, readOnly, refresh, showUnresolved}
let listError; // why the last scan for unfinished keys failed
let searchMissed = false; // no key has one of the values in the search box
let selectable = []; // the keys that the checkbox above the table selects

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
  reference.append(element("span", "", "pill"), element("span", "", "shared"));
  reference.querySelector(".pill").dataset.tone = "busy";
  const cause = isDecline(k) ? k.status + " decline" : gatewayStatuses(k) || causeOf(k) || "unreadable";
  const row = element("tr");
  row.append(
    cell("", box), reference, cell("Request", requestLine(k), "path"),
    cell("Route", k.route || "unknown route"), cell("Cause", cause, "cause"),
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
  byId("all").checked = shown > 0 && selectable.every((k) => selection.has(k.key_hash));
  byId("all").indeterminate = shown > 0 && !byId("all").checked;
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

// showTotals shows the number of unresolved operations for each route, by cause.
function showTotals(groups) {
  const routes = Map.groupBy(groups, (group) => group.route);
  const describe = (group) => count(group.count) + (group.state === "completed" ? " with status " : " ") + describeCause(group);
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
  const none = unknownScan(proxy.counters()).current ? "No unknown outcomes." : "Scanning for new unknown outcomes.";
  const age = staleFor() > oldScan ? " The last scan was " + formatDuration(staleFor()) + " ago." : "";
  return (n > 0 ? found : none) + age + (isSearching() ? " Still searching." : "");
}

// showErrorScan describes the scans for recorded errors, which have found n besides the declines.
function showErrorScan({ n, declines, asOf, declinesAsOf, current, running, pages, error }) {
  const sentences = [error];
  if (current) sentences.push(plural(n, "server error") + " as of " + formatTime(asOf) + ".");
  else if (asOf) sentences.push("Errors may be missing since the scan at " + formatTime(asOf) + ".");

  if (declinesAsOf) sentences.push(plural(declines, "decline") + " as of " + formatTime(declinesAsOf) + ".");
  if (!asOf || !declinesAsOf) {
    const progress = "Scanning for server errors and declines: " + count(n + declines) + " found in " + plural(pages, "page") + " of keys so far.";
    sentences.push(running ? progress : "The list of server errors and declines is incomplete.");
  }
  setText(byId("errors-note"), sentences.filter(Boolean).join(" "));
  byId("errors-note").dataset.tone = error ? "bad" : "";
  byId("errors-note").ariaLive = error ? "polite" : "off"; // the summary announces the results
  byId("errors-progress").hidden = !running;
  setText(byId("load-errors"), running ? "Stop" : "Scan again");
}

// isScanned reports whether the search has covered every key in the store.
function isScanned() {
  const { current, searched, running } = errorScan();
  return current && searched && !running && isComplete() && !isSearching() && !listError;
}

// filterKeys returns the keys that pass the route, cause and age filters.
function filterKeys(keys) {
  const [route, cause, age] = ["filter-route", "filter-cause", "filter-age"].map((id) => byId(id).value);
  const seconds = (k) => (proxy.now() - Date.parse(k.since)) / 1000;
  return keys.filter((k) => !route || (k.route || "unknown route") === route)
    .filter((k) => !cause || (causeOf(k) || "unreadable") === cause)
    .filter((k) => age === "" || (age < 0 ? seconds(k) <= -age : seconds(k) > age));
}

// setSelectable lets the checkbox above the table select the exact matches if there are any, and
// declines only if nothing else is shown. A rejected list has no such checkbox.
function setSelectable(shown, { exact, rejection }) {
  const candidates = exact.size > 0 ? shown.filter((k) => exact.has(k)) : shown;
  selectable = candidates.every(isDecline) ? candidates : candidates.filter((k) => !isDecline(k));
  byId("select-all").hidden = rejection !== undefined || (shown.length > 0 && selectable.length === 0);
  const n = count(selectable.length);
  const hasDeclines = selectable.length < candidates.length;
  const text = candidates.length < shown.length ? "Only exact matches (" + n + ")" : "All " + n + (hasDeclines ? "" : " shown");
  setText(byId("all-text"), text + (hasDeclines ? " without the declines" : ""));
}

// showTable shows the keys that match the search and the filters: exact matches first, and declines
// last. Declines are listed only if the operator searches or chooses their cause.
function showTable(groups) {
  const asked = byId("search").value.trim() !== "" || byId("filter-cause").value !== "";
  const listed = groups.filter((group) => asked || !group.declined);
  const result = searchKeys(oldest(listed));
  const { exact } = result;
  const found = filterKeys(result.found).sort((a, b) => exact.has(b) - exact.has(a) || isDecline(a) - isDecline(b));
  const shown = found.slice(0, maxKeys);
  searchMissed = result.missing.length + result.inexact.length > 0;

  fill(byId("keys"), shown, failedRow, proxy.now());
  shown.forEach((k, i) => {
    const row = byId("keys").children[i];
    row.classList.toggle("exact", exact.has(k));
    setText(row.querySelector(".pill"), exact.has(k) ? "exact match" : "");
    setText(row.querySelector(".shared"), sharedNote(k));
  });
  byId("declines-note").hidden = listed.length === groups.length;
  showMatches(result, { shown: found.length, all: total(listed), scanned: isScanned() });
  setSelectable(shown, result);
  showSelection();
}

// showKeys renders the results of both scans.
export function showKeys() {
  const unknown = groupsOf("unknown");
  const running = groupsOf("in_progress");
  dropReclaimed([...unknown, ...running].flatMap((group) => group.keys));
  const { errors = [], declines = [] } = Object.groupBy(errorGroups(), (group) => (group.declined ? "declines" : "errors"));
  const failed = [...unknown, ...errors];
  const all = [...failed, ...declines];

  options(byId("filter-route"), all.map((group) => group.route));
  options(byId("filter-cause"), all.map((group) => group.cause));
  showTotals(failed);
  showTable(all);
  byId("export").hidden = total(failed) <= longList;
  setText(byId("keys-note"), unknownNote(total(unknown)));
  byId("keys-note").dataset.tone = listError ? "bad" : "";

  const { asOf, current, rechecked } = unknownScan(proxy.counters());
  const work = {
    unknown: { n: total(unknown), asOf, rechecked, current: current && !listError, error: listError },
    errors: { n: total(errors), declines: total(declines), ...errorScan() },
    now: proxy.now(),
    unreachable: proxy.unreachable(),
    stalled: isStalled(),
  };
  showErrorScan(work.errors);
  showBlocked(proxy.status(), work);
  proxy.showUnresolved(total(failed));
  showInFlight(running);
}

function showInFlight(running) {
  const n = total(running);
  const ago = staleFor(); // ages are as of the scan, because most of these requests have since completed
  fill(byId("in-flight"), oldest(running).slice(0, maxInFlight), inFlightRow, proxy.now() - 1000 * ago);
  const when = ago < 5 ? "." : " " + formatDuration(ago) + " ago.";
  const note = n === 0 ? "No requests in flight." : count(n) + " in flight" + when + (n > maxInFlight ? " The oldest " + maxInFlight + " are shown." : "");
  setText(byId("in-flight-note"), listError ? "" : note);
}

// listKeys scans for recorded errors if they need it. It scans for unfinished keys if isDue is set,
// the counters show a new unknown outcome, or a key has been resolved.
export async function listKeys(isDue) {
  renewErrors(searchMissed);
  const { current, rechecked } = unknownScan(proxy.counters());
  if (!isDue && current && rechecked) return;
  try {
    await advanceScan(proxy.call, proxy.counters());
    listError = undefined;
  } catch (error) {
    if (error.status !== 401) listError = error;
  }
  showKeys();
}

// reportForgotten says that a restart has emptied the memory store, and moves the listed failures to
// that report.
export function reportForgotten() {
  const groups = [...groupsOf("unknown"), ...errorGroups()];
  const failed = groups.filter((group) => !group.declined);
  const including = total(failed) > 0 ? ", including " + plural(total(failed), "unresolved operation") : "";
  const message = "The proxy restarted at " + formatTime(Date.parse(proxy.status().started)) + ". Its memory store has forgotten all keys"
    + including + ". Their retries are executed again, so look for duplicates.";
  newReport(byId("forgotten"), { takesFocus: false }).show("warn", message, oldest(failed).map((key) => ({ key })));
  forgetKeys(oldest(groups));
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
  initSubmit(p, showKeys);
  initErrors(p, showKeys);
  initDialog();
  const holdScanButton = guardButton(byId("load-errors"), () => {
    holdScanButton();
    if (errorScan().running) stopErrors();
    else loadErrors();
  });
  byId("filter").addEventListener("change", showKeys);
  byId("search").addEventListener("input", () => {
    setSearch(byId("search").value);
    showKeys();
  });
  byId("all").addEventListener("change", ({ target }) => setSelected(target.checked ? selectable : boxes().map(keyOf), target.checked));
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
