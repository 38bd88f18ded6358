// Finding a reference in a list that a spreadsheet has opened and saved. examples/runbook/check.py
// follows similar rules, and test/support/spreadsheet has the table that tests both.

const maxDigits = 15; // the significant digits that a spreadsheet keeps
const minDigits = 10; // the fewest that it writes without an exponent
const nearby = 10; // the long numbers on each side of one that show whether it was rounded
const similar = 100_000; // beyond this distance between numbers, chance rarely explains a match

const numberFormats = [".", ","].map((point) => ({
  groupSeparator: new RegExp(`(?<=\\d)(?![${point}])[.,'’\\s](?=\\d{3}(?!\\d))`, "g"),
  number: new RegExp(`^[^\\p{L}\\d.,]*(?=[${point}]?\\d)(\\d*)(?:[${point}](\\d*))?(?:e([+-]?\\d{1,9}))?[^\\p{L}\\d]*$`, "iu"),
}));

// numbersIn returns the numbers that text means with a decimal point, and with a decimal comma.
// Each is 0.DIGITS times ten to the power of its exponent.
function numbersIn(text) {
  const formats = /[.,]/.test(text) ? numberFormats : [numberFormats[0]]; // otherwise, both agree
  return formats.flatMap(({ groupSeparator, number }) => {
    const [, whole, fraction = "", exponent = 0] = number.exec(text.replace(groupSeparator, "")) ?? [];
    if (whole === undefined) return [];
    const digits = (whole + fraction).replace(/^0+/, "");
    return { digits, exponent: Number(exponent) + digits.length - fraction.length };
  });
}

// rounded returns a number with at most the given digits. It rounds down, or else up.
function rounded({ digits, exponent }, precision, up = false) {
  const carry = up && /[1-9]/.test(digits.slice(precision)) ? 1 : 0;
  return Number(Number(digits.slice(0, precision).padEnd(precision, "0")) + carry + "e" + (exponent - precision));
}

const hasAllDigits = (text) => /[1-9]/.test(text.slice(maxDigits));

// unrounded returns the items that are long integers and haven't been rounded. One that ends in
// zeros counts only among many similar ones that don't, because a list can join rounded and
// original files.
function unrounded(items) {
  const long = items.filter(({ value }) => /^[1-9]\d{15,}$/.test(value));
  return new Set(long.filter(({ value }, i) => {
    if (hasAllDigits(value)) return true;
    const distance = (other) => Math.abs(Number(BigInt(other) - BigInt(value)));
    const witnesses = long.slice(Math.max(0, i - nearby), i + nearby + 1).map((item) => item.value)
      .filter((other) => distance(other) < similar && hasAllDigits(other));
    const close = witnesses.filter((other) => distance(other) < nearby);
    return witnesses.length + close.length > nearby; // close ones count twice, or no first or last item would pass
  }));
}

// indexNumbers returns a function that yields the items that have a reference's value, at the
// precision with which they were written.
function indexNumbers(items) {
  const byPrecision = new Map([[minDigits, new Map()]]); // significant digits → value → item
  const intact = unrounded(items);
  for (const item of items) {
    if (item.value.length <= minDigits && /^\d+$/.test(item.value)) { // a fast path for the common case
      byPrecision.get(minDigits).set(Number(item.value), item);
      continue;
    }
    if (intact.has(item) || /e\d/i.test(item.value)) continue; // a spreadsheet's exponent has a sign
    for (const number of numbersIn(item.value)) {
      const precision = Math.min(maxDigits, Math.max(number.digits.length, /e/i.test(item.value) ? 1 : minDigits));
      if (!byPrecision.has(precision)) byPrecision.set(precision, new Map());
      byPrecision.get(precision).set(rounded(number, precision), item);
    }
  }

  return function* itemsWithValue(reference) {
    for (const number of numbersIn(reference)) {
      for (const [precision, values] of byPrecision) {
        yield* [false, true].flatMap((up) => values.get(rounded(number, precision, up)) ?? []);
      }
    }
  };
}

// A reference may be taken for a date or a time if it has only months and short numbers.
const datePart = "(\\d{1,4}(?!\\d)|(?<=[\\d ])[ap]m|(jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz])[a-z]{0,6})";
const dateInput = new RegExp([
  /^(?=.*([a-z]{2}|:|\b(0?[1-9]|1[0-2])\b))/.source, // it has a month, or is a time
  /(?![^:]*\d{3}[^\d:][^:]*\d{3})/.source, // only one number before a colon is long
  /(?!(\d\d?[-/. ]+)?(\d{3}|(0\d|1[0-8])\d\d)([-/. ]+\d\d?)?$)/.source, // of two numbers, none is a year before 1900
  `(${datePart}[-/.: t]*){2,7}z?$`,
].join(""), "i");

// The formats in which a spreadsheet writes a date or a time. A month's name can be in any language,
// but is never in capitals.
const monthName = /\p{L}[\p{Ll}\p{Lo}\p{M}]{2,8}\.?/u.source;
const dateOutput = new RegExp("^(" + [
  `(\\d\\d?|\\d{4})[-/. ]+(\\d\\d?|${monthName})[-/. ]+(\\d\\d?|\\d{4})\\.?( .*)?`,
  `\\d\\d?[-/. ]+${monthName}|.* \\d\\d?, \\d{4}|\\d+ ?[年月년월].*`,
  "[^a-z]*\\d:\\d\\d\\b.*|0[.,]\\d+|\\d{1,3}[.,]\\d{5,}", // a time, or its fraction of a day
].join("|") + ")$", "u");

// A count of days, or a month with a year. Ordinary references look the same, so only the number
// shows whether one may be a certain date.
const dateNumber = new RegExp(`^(?:(\\d{5,7})(?:[.,]\\d+)?|${monthName}[-/. ]+(\\d\\d))$`, "u");

const shapeOf = (text) => text.replace(/\d/g, "0");
const partsOf = (text) => (text.match(/\d+/g) ?? []).map(Number);
const sortedParts = (text) => partsOf(text).map((n) => n % 100).sort().join();

// dateNumbers yields the numbers that dateNumber may find in a reference's date: its possible years,
// and the day counts of the dates that have all of its numbers.
function* dateNumbers(reference) {
  const parts = partsOf(reference.replace(/\d+(:| ?[ap]m).*/i, ""));
  yield* parts.map((n) => n % 100);

  const now = new Date().getFullYear();
  const yearsOf = (n) => (n < 100 ? [30, 50].map((pivot) => n + (n < pivot ? 2000 : 1900)) : n);
  for (const year of new Set([now - 1, now, ...parts.flatMap(yearsOf)])) {
    for (let month = 1; month <= 12; month++) {
      const days = [1, ...parts].filter((day) => day <= 31 && parts.every((n) => [year, year % 100, month, day].includes(n)));
      yield* days.map((day) => (Date.UTC(year, month - 1, day) - Date.UTC(1899, 11, 30)) / 86_400_000);
    }
  }
}

// indexDates returns a function that returns an item that may be a reference's date. A date with the
// reference's numbers always counts. Other items don't count if they identify a key, or have the
// reference's own format, which a conversion would have changed.
function indexDates(items, identifiesKey) {
  const dates = items.filter(({ value }) => dateOutput.test(value));
  const byParts = new Map(dates.map((item) => [sortedParts(item.value), item]));
  const byShape = Map.groupBy(dates, ({ value }) => shapeOf(value));
  const byNumber = Map.groupBy(items, ({ value }) => {
    const [, days, year] = dateNumber.exec(value) ?? [];
    return Number(days ?? year); // NaN for other items
  });

  return (reference) => byParts.get(sortedParts(reference))
    ?? dateNumbers(reference).flatMap((n) => byNumber.get(n) ?? []).find((item) => !identifiesKey(item))
    ?? byShape.entries().flatMap(([shape, group]) => (shape === shapeOf(reference) ? [] : group)).find((item) => !identifiesKey(item));
}

// indexConversions returns a function that returns an item into which a spreadsheet may have turned
// a reference, or else undefined. identifiesKey reports whether an item matches a key exactly.
export function indexConversions(items, identifiesKey) {
  const itemsWithValue = indexNumbers(items);
  let dateOf; // built on demand, because few references resemble dates
  return (reference) => {
    const item = itemsWithValue(reference).next().value;
    if (item || !dateInput.test(reference)) return item;
    dateOf ??= indexDates(items, identifiesKey);
    return dateOf(reference);
  };
}
