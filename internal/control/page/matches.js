// What the page says about the result of a search.

import { byId, count, element, plural, setText } from "./format.js";
import { maxKeys } from "./scan.js";

const maxQuoted = 80; // characters of the search text

const quote = (text) => "“" + (text.length > maxQuoted ? text.slice(0, maxQuoted) + "…" : text) + "”";

// doubtNote says why an item of a list can't be read, and what to do.
function doubtNote({ item, identifier, reference, damage }) {
  const subject = item.position + ", " + quote(item.written) + ", ";
  if (identifier) {
    return subject + "may mean the key " + quote(identifier) + ". If it does, replace it with exactly that text. "
      + "Delete it only if it means another operation.";
  }
  if (reference) {
    return subject + "may be what a spreadsheet has made of " + quote(reference) + ". Copy the list from the original file. "
      + "If this is the original, check that key by hand, and resolve it first.";
  }
  return subject + damage + ". Replace it with the reference alone, as it is in the original file.";
}

// showRejection lists the items that keep a list from being read.
function showRejection({ doubts = [], hasMore } = {}) {
  const notes = [...doubts.map(doubtNote), ...(hasMore ? ["More items have such problems. They appear when you have fixed these."] : [])];
  const list = byId("list-error-items");
  byId("list-error").hidden = notes.length === 0;
  while (list.children.length > notes.length) list.lastChild.remove();
  notes.forEach((note, i) => setText(list.children[i] ?? list.appendChild(element("li")), note));
}

// matchNote says what the search has found, and what the table leaves out.
function matchNote({ found, wanted, missing, inexact }, { shown, all, scanned }) {
  const limit = shown > maxKeys ? "The first " + count(maxKeys) + " are shown." : "";
  if (found.length > 0 && wanted.length > 1) {
    const n = wanted.length - missing.length;
    const hidden = found.length - shown;
    return [
      "Found " + count(n) + " of " + count(wanted.length) + (found.length === n ? "." : ", in " + plural(found.length, "key") + "."),
      !scanned && missing.length > 0 && "Not all keys have been searched yet.",
      hidden > 0 && "The filters hide " + plural(hidden, "key") + ".",
      limit,
    ].filter(Boolean).join(" ");
  }

  if (limit) return limit;
  if (shown > 0) return missing.length + inexact.length > 0 ? "No key has exactly this reference, request ID or hash. These keys contain the text." : "";
  if (found.length > 0 && wanted.length > 0) return "The filters hide " + plural(found.length, "matching key") + ".";
  if (all === 0 && wanted.length === 0) return "";
  return scanned ? "None of these keys match. A key that has become unresolved since the scan may be missing." : "No match so far, but not all keys have been searched.";
}

// showValues shows the number of values, and lists them on request.
function showValues(id, values, label) {
  byId(id).hidden = values.length === 0;
  setText(byId(id).querySelector("summary"), count(values.length) + " " + label);
  setText(byId(id).querySelector("pre"), values.join("\n"));
}

// showMatches describes the result of a search. Of all keys, shown is the number that match and also
// pass the filters. scanned says whether the search has covered the whole store.
export function showMatches(result, { shown, all, scanned }) {
  const { rejection, wanted, found, missing, inexact } = result;
  byId("search").ariaInvalid = rejection ? "true" : null;
  showRejection(rejection);
  setText(byId("match-note"), rejection ? "" : matchNote(result, { shown, all, scanned }));

  const hasTotals = !rejection && wanted.length > 1 && found.length > 0;
  showValues("inexact", hasTotals ? inexact : [], "found only in another letter case or form");
  showValues("missing", hasTotals ? missing : [], scanned ? "without a match" : "without a match so far");
}
