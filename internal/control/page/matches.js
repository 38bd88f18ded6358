// What the page says about the result of a search.

import { byId, count, plural, setText } from "./format.js";
import { maxKeys } from "./scan.js";

const maxQuoted = 80; // characters of the search text

const quote = (text) => "“" + (text.length > maxQuoted ? text.slice(0, maxQuoted) + "…" : text) + "”";

// rejectionNote says which item of a list can't be read, and what to do.
function rejectionNote({ item, identifier, damage }) {
  const problem = damage ? "and " + damage : "but contains " + quote(identifier) + ", which identifies one";
  return item.position + ", " + quote(item.written) + ", matches no key, " + problem + ".";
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
  byId("list-error").hidden = !rejection;
  setText(byId("list-error-item"), rejection ? rejectionNote(rejection) : "");
  setText(byId("match-note"), rejection ? "" : matchNote(result, { shown, all, scanned }));

  const hasTotals = !rejection && wanted.length > 1 && found.length > 0;
  showValues("inexact", hasTotals ? inexact : [], "found only in another letter case or form");
  showValues("missing", hasTotals ? missing : [], scanned ? "without a match" : "without a match so far");
}
