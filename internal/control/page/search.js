// Matching keys against the search text, which can differ from what the proxy has stored: paths are
// percent-encoded, unprintable characters are replaced, and long values are truncated.

import { decodePath } from "./format.js";

// The proxy truncates request IDs at 128 bytes, and references and paths at about twice that.
const shortestTruncated = 125;

const unprintable = /(?! )[\p{C}\p{Z}]/gu;
const cutEscapes = /(%[0-9a-f]{0,2})+$/; // the remains of a character that truncation has split
const encoder = new TextEncoder();

const fold = (text) => text.trim().replace(unprintable, "\ufffd").normalize().toLowerCase();

// matcher returns a function that reports whether a key's hash or request details contain text, or
// are a truncated part of it.
export function matcher(text) {
  const literal = fold(text);
  const decoded = fold(decodePath(text));

  const matches = (stored) => {
    const value = fold(decodePath(stored));
    if (value.includes(decoded) || fold(stored).includes(literal)) return true;

    const start = value.replace(cutEscapes, "");
    return start !== "" && decoded.includes(start) && encoder.encode(stored).length >= shortestTruncated;
  };
  return (k) => literal === ""
    || [k.key_hash, k.reference, k.request_id, k.path, k.path ? k.method + " " + k.path : k.method].filter(Boolean).some(matches);
}
