// The scan for recorded errors. It reads every completed key, so it runs only when the operator
// asks for it, and its result is a snapshot.

import { recordedError, sameVersion } from "./format.js";
import { trackReferences } from "./references.js";
import { add, pruneSelection, searchText, selection, summarize } from "./scan.js";

let proxy; // {call, now}
let onChange;
let snapshot; // {groups, search, began} of the last complete scan
let attempt; // {groups, search, began, pages, outdated, stop, error} of a later scan, which may have ended early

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
  const scan = { groups: new Map(), search: searchText(), began: proxy.now(), pages: 0, outdated: new Set(), stop: new AbortController() };
  attempt = scan;
  onChange();

  try {
    await readPages(scan);
  } catch (error) {
    scan.error = scan.stop.signal.aborted ? "The scan was stopped." : "The scan failed. " + error.message;
    onChange();
    return;
  }

  snapshot = scan;
  attempt = undefined;
  pruneSelection(scan.groups, recordedError);
  onChange();
  searchErrors();
}

// stopErrors ends a running scan.
export const stopErrors = () => attempt?.stop.abort();

// searchErrors starts a scan if the search needs one: either none has been tried, or the last one
// dropped keys that may match.
export function searchErrors() {
  if (searchText() === "" || attempt) return;
  const mayMiss = hasDropped() && snapshot.search !== searchText();
  if (!snapshot || mayMiss) loadErrors();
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
// other fields describe a later scan that is running or has ended early.
export const errorScan = () => ({
  asOf: snapshot?.began,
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
