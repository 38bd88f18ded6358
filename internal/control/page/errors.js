// The scan for recorded errors, including declines. It may read every key, so its result is a
// snapshot, which is renewed only for a reason and after a pause.

import { recordedError, sameVersion } from "./format.js";
import { trackReferences } from "./references.js";
import { add, pauseFactor, pruneSelection, searchVersion, selection, summarize } from "./scan.js";

const minPause = 5000; // milliseconds between the end of a scan and an automatic one
const searchPauseFactor = 3; // replaces pauseFactor while the operator waits for a search

let proxy; // {call, counters}
let onChange;
let snapshot; // {groups, search, counters} of the last complete scan
let attempt; // {groups, search, counters, pages, outdated, stop, error} of a later scan, which may have ended early
let last = { ended: -Infinity, took: 0 }; // the timing of the last scan, even if it failed

const isRunning = () => attempt !== undefined && !attempt.error;
const allGroups = () => [snapshot, attempt].flatMap((scan) => [...scan?.groups.values() ?? []]);
const hasDropped = () => allGroups().some((group) => group.dropped > 0);
const versionName = (k) => k.key_hash + " " + k.since;

async function readPages(scan) {
  const references = trackReferences("errors");
  let cursor = "";
  do {
    const page = await proxy.call("GET", "/api/keys?limit=1000&state=completed&failed=true" + cursor, undefined, scan.stop.signal);
    for (const k of page.keys) {
      if (!scan.outdated.has(versionName(k))) add(scan.groups, k);
      references.see(k);
    }
    scan.pages++;
    cursor = page.next && "&cursor=" + encodeURIComponent(page.next);
    onChange();
  } while (cursor);
  references.finish();
}

// loadErrors scans the store, unless a scan is running.
export async function loadErrors() {
  if (isRunning()) return;
  const scan = { groups: new Map(), search: searchVersion(), counters: proxy.counters(), pages: 0, outdated: new Set(), stop: new AbortController() };
  attempt = scan;
  onChange();

  const began = performance.now();
  try {
    await readPages(scan);
    snapshot = scan;
    attempt = undefined;
    pruneSelection(scan.groups, recordedError);
  } catch (error) {
    scan.error = scan.stop.signal.aborted ? "The scan was stopped." : "The scan failed. " + error.message;
    if (error.status === 401) attempt = undefined; // the sign-in form reports this
  }
  last = { ended: performance.now(), took: performance.now() - began };
  onChange();
}

// stopErrors ends a running scan.
export const stopErrors = () => attempt?.stop.abort();

const hasFailures = () => errorGroups().some((group) => !group.declined);

// isCurrent reports whether the counters show no error that the snapshot lacks. They cover only this
// instance, but if none is listed, a replay also reveals an error that another one has recorded.
function isCurrent() {
  if (!snapshot) return false;
  const changed = (name) => snapshot.counters[name] !== proxy.counters()[name];
  return !changed("started") && !changed("recorded") && (!changed("replayed") || hasFailures());
}

// errorsAreResolved reports whether only declines are left, as far as the page can know.
export const errorsAreResolved = () => isCurrent() && !hasFailures();

// isSearched reports whether the snapshot is newer than the search text.
const isSearched = () => snapshot !== undefined && (searchVersion() === 0 || snapshot.search === searchVersion());

// renewErrors starts a scan if the snapshot is out of date, or may lack what the search has missed.
// It doesn't while nobody sees the page, or after the operator has stopped a scan.
export function renewErrors(searchMissed) {
  if (document.hidden || attempt?.stop.signal.aborted) return;
  const hasPaused = (factor) => performance.now() - last.ended >= Math.max(minPause, factor * last.took);
  const searchNeedsScan = !isSearched() && (searchMissed || hasDropped());
  const isDue = searchNeedsScan ? hasPaused(searchPauseFactor) : !isCurrent() && hasPaused(pauseFactor);
  if (isDue) loadErrors();
}

function remove(k) {
  attempt?.outdated.add(versionName(k)); // a page that is on its way may still have it
  for (const { keys } of allGroups()) {
    if (keys.has(k.key_hash) && sameVersion(keys.get(k.key_hash), k)) keys.delete(k.key_hash);
  }
  if (selection.has(k.key_hash) && sameVersion(selection.get(k.key_hash), k)) selection.delete(k.key_hash);
}

// forgetErrors removes resolved keys from the results. If the scan has dropped keys, it is repeated
// to find the next ones.
export function forgetErrors(keys) {
  const errors = keys.filter(recordedError);
  errors.forEach(remove);
  if (errors.length > 0 && hasDropped()) loadErrors();
}

const listed = (hash) => allGroups().map(({ keys }) => keys.get(hash)).filter(Boolean);

// correctErrors updates the results with a key that has just been read.
export function correctErrors(k) {
  listed(k.key_hash).filter((old) => !sameVersion(old, k)).forEach(remove);
  if (snapshot && recordedError(k) && !hasDropped()) add(snapshot.groups, k); // a dropped key would count twice
}

// dropReclaimed removes the errors whose keys have since been claimed again.
export function dropReclaimed(unfinished) {
  for (const k of unfinished) {
    listed(k.key_hash).filter((old) => Date.parse(old.since) < Date.parse(k.since)).forEach(remove);
  }
}

// errorGroups returns the recorded errors in the form of groupsOf.
export const errorGroups = () => summarize((snapshot ?? attempt)?.groups, "completed");

// errorScan describes the scan. asOf is the start of the last complete scan, if there is one. The
// fields from running on describe a later scan that is running or has ended early.
export const errorScan = () => ({
  asOf: snapshot?.counters.time,
  current: isCurrent(),
  searched: isSearched(),
  running: isRunning(),
  pages: attempt?.pages,
  found: summarize(attempt?.groups, "completed"),
  error: attempt?.error,
});

// initErrors sets the API client, and a function that is called whenever the results change.
export function initErrors(p, changed) {
  proxy = p;
  onChange = changed;
}
