// Matching keys against the search text, which can differ from what the proxy has stored: paths are
// percent-encoded, unprintable characters are replaced, and long values are truncated.

import { decodePath } from "./format.js";
import { damageOf, indexWords, isRow, parseList } from "./list.js";
import { indexConversions } from "./spreadsheet.js";

// The proxy truncates request IDs at 128 bytes, and references and paths at about twice that.
const shortestTruncated = 125;
const longestValue = 8192; // characters; a longer line is only read as a list
const maxDoubts = 5; // the items that a rejection names

const unprintable = /(?! )[\p{C}\p{Z}]/gu;
const cutEscapes = /(%[0-9a-f]{0,2})+$/; // the remains of a character that truncation has split
const encoder = new TextEncoder();

const fold = (text) => text.trim().replace(unprintable, "\ufffd").normalize().toLowerCase();
const mayBeTruncated = (stored) => encoder.encode(stored).length >= shortestTruncated;

const identifiers = (k) => [k.key_hash, k.reference, k.request_id].filter(Boolean);
const exactIdentifiers = (k) => identifiers(k.reference_inexact ? { ...k, reference: "" } : k);
const details = (k) => [...identifiers(k), k.path, k.path ? k.method + " " + k.path : k.method].filter(Boolean);

// valueMatchers returns two tests of a key's hash and request details: whether one contains text,
// and whether one is a truncated part of it. No key passes them if text can only be a list.
function valueMatchers(text, isArray) {
  if (text.includes("\n") || text.length > longestValue) return { contains: () => false, isCutFrom: () => false };
  const literal = fold(text);
  const decoded = fold(decodePath(text));

  const isStart = (stored) => {
    const start = fold(decodePath(stored)).replace(cutEscapes, "");
    return start !== "" && decoded.includes(start);
  };
  return {
    contains: (k) => details(k).some((stored) => fold(decodePath(stored)).includes(decoded) || fold(stored).includes(literal)),
    isCutFrom: (k) => !isArray && details(k).filter(mayBeTruncated).some(isStart),
  };
}

// newSearch returns a search for the text in the search box. A single line is a list only if no key
// contains all of it. An item of a list must be a key's whole hash, reference or request ID. A match
// is not exact if it differs in case, or if the proxy has altered the reference.
export function newSearch(input) {
  const text = input.trim();
  const { isArray, items } = parseList(input);
  const { contains, isCutFrom } = valueMatchers(text, isArray);
  const itemsWith = indexWords(items);
  const damaged = items.filter(damageOf);
  const spellings = new Set([text, ...items.flatMap(({ written, value }) => [written, value])]);
  const folded = new Set(spellings.values().map(fold));

  // The search remembers what it has matched, or resolving a key would change the meaning of the text.
  let wasContained = false;
  const matched = new Set(); // folded spellings
  const matchedExactly = new Set();
  const conversionOf = indexConversions(items, ({ value }) => matchedExactly.has(value));

  // A reference can end in a quote or a comma, so an item keeps them if that matches a key.
  const valueOf = ({ written, value }) => (matched.has(fold(written)) ? written : value);

  // searchValue finds the matches, or none if the text's exact match has been resolved.
  function searchValue(matches) {
    const isResolved = matchedExactly.has(text) && !matches.some((k) => exactIdentifiers(k).includes(text));
    return { wanted: [text], found: isResolved ? [] : matches };
  }

  // doubts yields the items that may name a key without matching it. Each comes with the identifier
  // that it contains, the reference that it may have been converted from, or its damage.
  function* doubts(keys) {
    const isUnmatched = (item) => !matched.has(fold(valueOf(item)));
    for (const identifier of new Set(keys.flatMap(identifiers))) {
      yield* itemsWith(identifier, mayBeTruncated(identifier)).filter(isUnmatched).map((item) => ({ item, identifier }));
    }

    // Even an item that matches one key may have been converted from the reference of another.
    for (const { reference } of keys) {
      const item = reference && !matched.has(fold(reference)) && conversionOf(reference);
      if (item) yield { item, reference };
    }
    yield* damaged.values().filter(isUnmatched).map((item) => ({ item, damage: damageOf(item) }));

    // A table may lack the column with the references, or have them in another form.
    const isTable = items.length > 0 && items.every((row) => isRow(row) && isUnmatched(row));
    if (isTable) yield { item: items[0], damage: "looks like a row of a table" };
  }

  // findRejection returns the doubts about a few items, and whether there are more. It returns
  // undefined if the list can be read.
  function findRejection(keys) {
    const byItem = new Map();
    for (const doubt of doubts(keys)) {
      if (!byItem.has(doubt.item)) byItem.set(doubt.item, doubt);
      if (byItem.size > maxDoubts) break;
    }
    if (byItem.size === 0) return undefined;
    const shown = [...byItem.values()].slice(0, maxDoubts).sort((a, b) => a.item.number - b.item.number);
    return { doubts: shown, hasMore: byItem.size > maxDoubts };
  }

  function searchList(keys) {
    const wanted = new Set(items.map(valueOf));
    const open = new Set(wanted.difference(matchedExactly).values().map(fold)); // these accept a similar key
    const present = new Set(keys.flatMap(exactIdentifiers));
    for (const value of wanted.intersection(present)) open.add(fold(value));

    const cut = new Set(keys.filter(isCutFrom));
    return {
      wanted: [...wanted],
      found: keys.filter((k) => cut.has(k) || identifiers(k).some((id) => open.has(fold(id)))),
      rejection: findRejection(keys.filter((k) => !cut.has(k))),
    };
  }

  return {
    // A scan must keep every key that the text names, but may drop those that the text only resembles.
    names: (k) => identifiers(k).some((id) => folded.has(fold(id)) || !itemsWith(id, mayBeTruncated(id)).next().done)
      || conversionOf(k.reference ?? "") !== undefined,
    resembles: (k) => contains(k) || isCutFrom(k),

    // run returns the keys that are found, the set of exact matches among them, and the values that
    // are wanted. Of those values, no key has the missing ones, and a key has the inexact ones only in
    // another form. If the result has a rejection, the list may name other keys too.
    run(keys) {
      if (text === "") return { found: keys, exact: new Set(), wanted: [], missing: [], inexact: [] };
      for (const id of keys.flatMap(identifiers).map(fold)) if (folded.has(id)) matched.add(id);
      for (const id of keys.flatMap(exactIdentifiers)) if (spellings.has(id)) matchedExactly.add(id);
      wasContained ||= keys.some(contains);
      const onlyItemsMatch = !matched.has(fold(text)) && items.some(({ value }) => matched.has(fold(value)));
      const isOneValue = wasContained && !onlyItemsMatch;

      const { wanted, found, rejection } = isOneValue ? searchValue(keys.filter(this.resembles)) : searchList(keys);
      const values = new Set(wanted);
      const present = new Set(found.flatMap(exactIdentifiers));
      const similar = new Set(found.flatMap(identifiers).map(fold));
      const { inexact = [], missing = [] } = Object.groupBy(
        values.difference(present), (value) => (similar.has(fold(value)) ? "inexact" : "missing"));
      const exact = new Set(found.filter((k) => exactIdentifiers(k).some((id) => values.has(id))));
      return { found, exact, wanted, missing, inexact, rejection };
    },
  };
}
