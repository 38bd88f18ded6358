// A paginated background scan of the store for keys that are unknown or in flight.

import { causeOf, isDecline } from "./format.js";
import { trackReferences } from "./references.js";
import { newSearch } from "./search.js";

export const maxKeys = 1000; // the most keys that are listed, or resolved in one call

// Without an index, the store reads every key, and most pages have few results or none.
const sparsePage = 100; // a page with fewer results is sparse
const freePages = 10; // the sparse pages for each state that are read without a pause
export const pauseFactor = 19; // a pause, in multiples of its page's duration, for a duty cycle of 5%
export const maxPageCost = 500; // milliseconds; a page that takes longer has met a stall, which must not prolong the pause

const stallTime = 4000; // milliseconds after which a store that hasn't answered counts as hanging

const requests = new Set(); // {began} of each page that is on its way
let resolvedAt = 0; // when the operator last resolved a key
let completeBegan; // when the last complete scan began
let partial; // results of the scan in progress
let complete; // results of the last complete scan
let countersSeen; // the proxy's counters when that scan began
let inFlightAt = 0; // when that scan started listing in-flight keys
let running; // promise of the scan in progress
let failure; // error of the last scan, until another one completes
let nextScanAt = 0; // earliest start of the next scan
let search = ""; // the text in the search box
let query = newSearch("");
let searchEdits = 0; // number of changes to that text
let searched = ""; // the search text, if it was unchanged throughout the last complete scan

// selection holds the ticked keys by hash, including those that a search or filter hides.
export const selection = new Map();

const sleep = (ms) => new Promise((done) => { setTimeout(done, ms); });
const timestamp = (k) => Date.parse(k.since) || Number.MAX_SAFE_INTEGER; // as strings, ".5Z" would sort after ".51Z"
const older = (a, b) => timestamp(a) - timestamp(b);
const groupName = (k) => JSON.stringify([k.state, k.route, causeOf(k)]);

// listPage returns a page of the keys that match the parameters in filter.
export async function listPage(call, filter, signal) {
  const request = { began: performance.now() };
  requests.add(request);
  try {
    return await call("GET", "/api/keys?limit=1000&" + filter, undefined, signal);
  } finally {
    requests.delete(request);
  }
}

// isStalled reports whether a page of keys is overdue.
export const isStalled = () => requests.values().some(({ began }) => performance.now() - began > stallTime);

// isRechecked reports whether a scan that began at the given time has followed the last resolution.
export const isRechecked = (began) => began > resolvedAt;

// add adds a key to the group for its state, route and cause. A large group keeps only its oldest
// and newest keys and those that are selected or match the search, and counts the rest.
export function add(groups, k) {
  const name = groupName(k);
  if (!groups.has(name)) {
    const labels = { state: k.state, route: k.route || "unknown route", cause: causeOf(k) || "unreadable", declined: isDecline(k) };
    groups.set(name, { ...labels, keys: new Map(), dropped: 0, limit: 4 * maxKeys });
  }
  const group = groups.get(name);
  group.keys.set(k.key_hash, k); // a scan may return a key twice
  if (group.keys.size <= group.limit) return;
  const all = [...group.keys.values()].sort(older);
  const middle = all.splice(maxKeys, all.length - 2 * maxKeys);
  const found = search ? [...middle.filter(query.names), ...middle.filter(query.resembles).slice(0, maxKeys)] : [];
  const kept = new Set([...found, ...middle.filter((k) => selection.has(k.key_hash))]);
  group.dropped += middle.length - kept.size;
  group.keys = new Map([...all, ...kept].map((k) => [k.key_hash, k]));
  group.limit = Math.max(group.limit, 2 * group.keys.size); // or a long list would sort the group for each key
}

// pruneSelection deselects the keys that a complete scan covers, but no longer found as the operator
// saw them.
export function pruneSelection(groups, isCovered) {
  for (const [hash, k] of selection) {
    const current = groups.get(groupName(k))?.keys.get(hash);
    if (isCovered(k) && (!current || current.since !== k.since)) selection.delete(hash);
  }
}

// run scans the store, unknown outcomes first. To limit the load on the store, a long scan pauses
// between pages, and the next scan is delayed by three times the duration of this one's requests.
async function run(call, counters) {
  const scanBegan = performance.now();
  let busy = 0;
  const found = new Map();
  const edits = searchEdits;
  const references = trackReferences("unfinished");
  partial = found;
  let stateBegan;
  for (const state of ["unknown", "in_progress"]) {
    stateBegan = performance.now();
    let after = "";
    let sparsePages = 0;
    do {
      const began = performance.now();
      const page = await listPage(call, "state=" + state + after);
      const took = performance.now() - began;
      busy += Math.min(took, maxPageCost);
      for (const k of page.keys) {
        add(found, k);
        references.see(k);
      }
      after = page.next && "&cursor=" + encodeURIComponent(page.next);
      if (after && page.keys.length < sparsePage && ++sparsePages > freePages) await sleep(pauseFactor * took);
    } while (after);
  }
  complete = found;
  completeBegan = scanBegan;
  countersSeen = counters;
  failure = undefined;
  references.finish();
  pruneSelection(found, (k) => k.state !== "completed");
  searched = searchEdits === edits ? search : "";
  inFlightAt = stateBegan;
  nextScanAt = isSearching() || !isRechecked(scanBegan) ? 0 : performance.now() + 3 * busy;
}

// advanceScan starts a scan if one is due and waits up to a second for it. A longer scan continues
// in the background.
export async function advanceScan(call, counters) {
  if (failure?.status === 401) failure = undefined; // the user has entered a new token since then
  if (!running && performance.now() >= nextScanAt) {
    running = run(call, counters).catch((error) => { failure = error; }).finally(() => { running = undefined; });
  }
  if (running) await Promise.race([running, sleep(1000)]);
  if (failure) throw failure;
}

// forget removes resolved keys from the results. If any group has dropped keys, it discards all
// results, because the next oldest keys are unknown.
export function forget(keys) {
  resolvedAt = performance.now();
  for (const k of keys) selection.delete(k.key_hash);
  const groups = [complete, partial].flatMap((found) => [...found?.values() || []]);
  for (const group of groups) for (const k of keys) group.keys.delete(k.key_hash);
  if (groups.some((group) => group.dropped > 0)) partial = complete = undefined;
  nextScanAt = 0;
}

// isComplete reports whether the results cover the whole store.
export const isComplete = () => complete !== undefined;

// unknownScan returns the start of the last complete scan, whether the proxy's counters show no
// unknown outcome since then, and whether that scan has followed the last resolution.
export const unknownScan = ({ started, unknown }) => ({
  asOf: countersSeen?.time,
  rechecked: isRechecked(completeBegan),
  current: isComplete() && countersSeen.started === started && countersSeen.unknown === unknown,
});

// setSearch sets the text that searchKeys looks for.
export function setSearch(text) {
  search = text.trim();
  query = newSearch(text);
  searchEdits++;
  if (isSearching()) nextScanAt = 0;
}

// searchVersion returns a number that changes with each edit of the search text, or 0 without text.
export const searchVersion = () => (search ? searchEdits : 0);

// searchKeys applies the search text to keys; see newSearch.
export const searchKeys = (keys) => query.run(keys);

// isSearching reports whether matches may be missing until the next scan, because the last scan
// dropped keys before the search text was entered.
export const isSearching = () => search !== "" && search !== searched && [...complete?.values() || []].some((group) => group.dropped > 0);

// staleFor returns the age of the list of in-flight keys, in seconds.
export const staleFor = () => (inFlightAt ? (performance.now() - inFlightAt) / 1000 : 0);

// groupsOf returns the groups of unfinished keys in a state; see summarize.
export const groupsOf = (state) => summarize(complete || partial, state);

// summarize returns a scan's groups of keys in a state, largest first, as {route, cause, declined,
// keys, count}.
export function summarize(groups, state) {
  const found = [...groups?.values() || []].filter((group) => group.state === state);
  return found.map((group) => ({ ...group, keys: [...group.keys.values()], count: group.keys.size + group.dropped }))
    .filter((group) => group.count > 0).sort((a, b) => b.count - a.count);
}

// oldest returns the keys in groups, oldest first.
export const oldest = (groups) => groups.flatMap((group) => group.keys).sort(older);

// total returns the number of keys in groups.
export const total = (groups) => groups.reduce((sum, group) => sum + group.count, 0);
