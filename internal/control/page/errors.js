// The scans for recorded errors. Server errors come from an index, so their scan is repeated after a
// pause. The scan for declines may read every key, so it is repeated only for a search.

import { isDecline, recordedError, sameVersion } from "./format.js";
import { trackReferences } from "./references.js";
import { add, isRechecked, listPage, maxPageCost, pauseFactor, pruneSelection, searchVersion, selection, summarize } from "./scan.js";

const minPause = 5000; // milliseconds between the end of a scan and an automatic one
const searchPauseFactor = 3; // replaces pauseFactor while the operator waits for a search

let proxy; // {call, counters}
let onChange;
let isStopped = false; // the operator has stopped the scans

const newListing = (status, covers) => ({
  status,
  covers, // reports whether a key belongs in this listing
  snapshot: undefined, // {groups, search, counters, began} of the last complete scan
  attempt: undefined, // also has {pages, outdated, stop}; a later scan, which is running or has ended early
  isRunning: false,
  error: undefined, // why a scan has ended early, until another one completes
  last: { ended: -Infinity, took: 0 }, // the timing of the last scan, even if it failed
});
const errors = newListing("5xx", (k) => recordedError(k) !== "" && !isDecline(k));
const declines = newListing("4xx", isDecline);
const both = [errors, declines];

const groupsIn = ({ snapshot, attempt }) => [snapshot, attempt].flatMap((scan) => [...scan?.groups.values() ?? []]);
const allGroups = () => both.flatMap(groupsIn);
const hasDropped = (listing) => groupsIn(listing).some((group) => group.dropped > 0);
const versionName = (k) => k.key_hash + " " + k.since;

// readPages leaves it to the page's polls to show its progress, because drawing a thousand rows takes
// longer than reading them.
async function readPages(status, scan) {
  const references = trackReferences(status);
  let cursor = "";
  do {
    const page = await listPage(proxy.call, "status=" + status + cursor, scan.stop.signal);
    for (const k of page.keys) {
      if (!scan.outdated.has(versionName(k))) add(scan.groups, k);
      references.see(k);
    }
    scan.pages++;
    cursor = page.next && "&cursor=" + encodeURIComponent(page.next);
  } while (cursor);
  references.finish();
}

// load scans the store for a listing, unless that scan is running.
async function load(listing) {
  if (listing.isRunning) return;
  const scan = {
    groups: new Map(), search: searchVersion(), counters: proxy.counters(), began: performance.now(),
    pages: 0, outdated: new Set(), stop: new AbortController(),
  };
  Object.assign(listing, { attempt: scan, isRunning: true });
  onChange();

  try {
    await readPages(listing.status, scan);
    Object.assign(listing, { snapshot: scan, attempt: undefined, error: undefined });
    pruneSelection(scan.groups, listing.covers);
  } catch (error) {
    const isReported = error.status === 401; // by the sign-in form
    if (!isReported) listing.error = scan.stop.signal.aborted ? "The scan was stopped." : "The scan failed. " + error.message;
  }
  listing.isRunning = false;
  const longest = scan.groups.size > 0 ? Infinity : scan.pages * maxPageCost; // large error pages are slow without a stall
  listing.last = { ended: performance.now(), took: Math.min(performance.now() - scan.began, longest) };
  onChange();
}

// loadErrors scans the store for server errors and declines.
export function loadErrors() {
  isStopped = false;
  both.forEach(load);
}

// stopErrors ends the running scans, and prevents automatic ones until loadErrors is called.
export function stopErrors() {
  isStopped = true;
  for (const listing of both) listing.attempt?.stop.abort();
}

// errorsAreWatched reports whether the server errors have been scanned, and their scans continue.
export const errorsAreWatched = () => errors.snapshot !== undefined && !errors.error && !isStopped;

// isCurrent reports whether the server errors are watched, and this instance's counters show none
// that the snapshot lacks.
function isCurrent() {
  const changed = (name) => errors.snapshot.counters[name] !== proxy.counters()[name];
  return errorsAreWatched() && !changed("started") && !changed("recorded");
}

// errorsAreResolved reports whether only declines are left, as far as the page can know.
export const errorsAreResolved = () => isCurrent() && groupsOf(errors).length === 0;

// isSearched reports whether a listing's snapshot is newer than the search text.
const isSearched = ({ snapshot }) => snapshot !== undefined && (searchVersion() === 0 || snapshot.search === searchVersion());

// renewErrors starts the scans that are due. It doesn't while nobody sees the page, or after the
// operator has stopped them.
export function renewErrors(searchMissed) {
  if (document.hidden || isStopped) return;
  for (const listing of both) {
    const hasPaused = (factor) => performance.now() - listing.last.ended >= Math.max(minPause, factor * listing.last.took);
    const searchNeedsScan = !isSearched(listing) && (searchMissed || hasDropped(listing));
    const blocksAllClear = listing === errors && errorsAreResolved() && !isRechecked(errors.snapshot.began);
    const isRepeated = listing === errors || !listing.snapshot || listing.error;
    const isDue = searchNeedsScan ? hasPaused(searchPauseFactor) : isRepeated && hasPaused(pauseFactor);
    if (isDue || blocksAllClear) load(listing);
  }
}

function remove(k) {
  for (const { attempt } of both) attempt?.outdated.add(versionName(k)); // a page that is on its way may still have it
  for (const { keys } of allGroups()) {
    if (keys.has(k.key_hash) && sameVersion(keys.get(k.key_hash), k)) keys.delete(k.key_hash);
  }
  if (selection.has(k.key_hash) && sameVersion(selection.get(k.key_hash), k)) selection.delete(k.key_hash);
}

// forgetErrors removes resolved keys from the results. If a scan has dropped keys, it is repeated to
// find the next ones.
export function forgetErrors(keys) {
  keys.filter(recordedError).forEach(remove);
  both.filter((listing) => keys.some(listing.covers) && hasDropped(listing)).forEach(load);
}

const listed = (hash) => allGroups().map(({ keys }) => keys.get(hash)).filter(Boolean);

// correctErrors updates the results with a key that has just been read.
export function correctErrors(k) {
  listed(k.key_hash).filter((old) => !sameVersion(old, k)).forEach(remove);
  const listing = both.find(({ covers }) => covers(k));
  if (listing?.snapshot && !hasDropped(listing)) add(listing.snapshot.groups, k); // a dropped key would count twice
}

// dropReclaimed removes the errors whose keys have since been claimed again.
export function dropReclaimed(unfinished) {
  for (const k of unfinished) {
    listed(k.key_hash).filter((old) => Date.parse(old.since) < Date.parse(k.since)).forEach(remove);
  }
}

// groupsOf returns the results of the last complete scan. If it has none, those of a later scan count
// as they arrive, because that scan may take minutes.
function groupsOf({ snapshot, attempt }) {
  const complete = summarize(snapshot?.groups, "completed");
  return complete.length > 0 ? complete : summarize(attempt?.groups, "completed");
}

// errorGroups returns the recorded errors in the form of summarize.
export const errorGroups = () => both.flatMap(groupsOf);

// errorScan describes the scans. asOf and declinesAsOf are the starts of the last complete ones, on
// the proxy's clock. The routine scans for server errors don't count as running.
export function errorScan() {
  const running = both.filter((listing) => listing.isRunning && (listing === declines || !isCurrent()));
  return {
    asOf: errors.snapshot?.counters.time,
    declinesAsOf: declines.snapshot?.counters.time,
    current: isCurrent(),
    rechecked: isRechecked(errors.snapshot?.began),
    failed: errors.error !== undefined && !isStopped,
    searched: both.every(isSearched),
    running: running.length > 0,
    pages: running.reduce((sum, { attempt }) => sum + attempt.pages, 0),
    error: errors.error ?? declines.error,
  };
}

// initErrors sets the API client, and a function that is called whenever the results change.
export function initErrors(p, changed) {
  proxy = p;
  onChange = changed;
}
