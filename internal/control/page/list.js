// Reading a pasted list. An operator releases the keys that a list doesn't name, so a reference that
// the page overlooks leads to a duplicate.

import { decodePath } from "./format.js";

const maxPhrase = 1024; // characters; more than the words of any stored identifier

// wrapping matches the quotes around a line, and a comma or semicolon after it. The lookbehind keeps
// a long run of these characters from taking quadratic time.
const edge = /[\s\p{Cf}\p{Quotation_Mark}`,;]/u.source;
const wrapping = new RegExp(`^${edge}+|(?<!${edge})${edge}+$`, "gu");

// parseArray returns the text of each element of a JSON array, or else undefined. Numbers keep their
// digits, which a float would round.
function parseArray(text) {
  try {
    const array = JSON.parse(text, (_, value, { source }) => (typeof value === "number" ? source : value ?? ""));
    return Array.isArray(array) ? array.map((value) => (typeof value === "string" ? value : JSON.stringify(value))) : undefined;
  } catch {
    return undefined;
  }
}

// parseList returns the elements of a JSON array, or else the lines of text. It never splits a line,
// because an amount can equal another order's number. Each item has its number, its position in words,
// its text as it was written, and its value without quotes.
export function parseList(text) {
  const array = parseArray(text);
  const items = array
    ? array.map((written, i) => ({ number: i + 1, position: "Element " + (i + 1), written, value: written.trim() }))
    : text.split("\n").map((line, i) => ({ number: i + 1, position: "Line " + (i + 1), written: line.trim(), value: line.replace(wrapping, "") }));
  return { isArray: array !== undefined, items: items.filter(({ value }) => !/^[[\]]?$/.test(value)) };
}

// isRow reports whether an item has the separators of a table's row or of a JSON value.
export const isRow = ({ value }) => /[,;|\t{}]/.test(value);

const month = "([Jj]an|[Ff]eb|[Mm]ar|[Aa]pr|[Mm]ay|[Jj]u[nl]|[Aa]ug|[Ss]ep|[Oo]ct|[Nn]ov|[Dd]ec)"; // never in capitals
const utf8Tail = "[\u0080-\u00bf\u2013-\u203aŒœŠšŸŽžƒˆ˜€™]"; // a continuation byte, read as Windows-1252

// The traces of a conversion that can't be undone reliably, and how to describe each.
const damages = [
  [/\\|&(#x?[\da-f]+|[a-z]+);/i, "has an escape sequence"],
  [new RegExp(`\ufffd|[ÂÃÄÅÎÐÑØÙ]${utf8Tail}|[à-ï]${utf8Tail}{2}`), "seems to have been read in the wrong character encoding"],
  [new RegExp(`^(\\d([.,]\\d+)?[eE]\\+\\d+|\\d\\d?-${month}|${month}-\\d\\d)$`), "seems to have been turned into a number or a date by a spreadsheet"],
  [/^(#\S+[!?]|##+|Err:\d+)$/, "is a spreadsheet's error in place of a reference"],
];

// damageOf describes why an item may be any reference in another form, or returns undefined.
export const damageOf = ({ written, value }) => damages.find(([trace]) => trace.test(written) || trace.test(value))?.[1];

// A hyphen or an underscore inside a word is a part of it, so inv-1 is not a word of inv-1-b. Outside
// ASCII, each letter counts as a word, because many languages have no spaces.
const word = /[a-z\d]+(?:[-_]+[a-z\d]+)*|[\p{L}\p{N}\p{Extended_Pictographic}]/gu;

// words returns the words of text, each after a space. It ignores case, accents, invisible characters,
// and the leading zeros that a spreadsheet drops.
function words(text) {
  const plain = text.normalize("NFKD").toLowerCase().replace(/[\p{M}\p{Cf}]/gu, "");
  return (plain.match(word) ?? []).map((w) => " " + w.replace(/^0+(?=\d)/, "")).join("");
}

// restore undoes percent-encoding, an editor's typographic dashes, and a spreadsheet's digit groups.
function restore(value) {
  if (/^\d{1,3}([,.'’\s]\d{3})+([,.]0+)?$/.test(value)) return value.replace(/\D(?=\d{3})/g, "");
  return decodePath(value).replace(/[\p{Pd}\u2212]/gu, "-");
}

// indexWords returns a function that yields the items that contain an identifier as whole words. If the
// identifier may have been truncated, its last word can be the start of a longer one.
export function indexWords(items) {
  // Each entry is the rest of an item from one of its words on. In sorted order, the entries that
  // start with an identifier are adjacent.
  const entries = items.flatMap((item) => [...new Set([item.value, restore(item.value)])].flatMap((spelling) => {
    const text = words(spelling);
    return Array.from(text.matchAll(/ /g), ({ index }) => ({ rest: text.slice(index, index + maxPhrase) + " ", item }));
  }));
  entries.sort((a, b) => (a.rest < b.rest ? -1 : Number(a.rest > b.rest)));

  return function* itemsWith(identifier, mayBeTruncated) {
    const phrase = words(identifier) + (mayBeTruncated ? "" : " ");
    if (phrase.trim() === "") return;

    let first = 0;
    for (let end = entries.length; first < end;) {
      const middle = (first + end) >> 1;
      if (entries[middle].rest < phrase) first = middle + 1;
      else end = middle;
    }
    for (let i = first; entries[i]?.rest.startsWith(phrase); i++) yield entries[i].item;
  };
}
