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
  const byPrecision = new Map(); // significant digits → value → item
  const intact = unrounded(items);
  for (const item of items) {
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

// A reference may be taken for a date or a time if it has only months and short numbers. One part
// must be a month or have at most two digits, and only one number before a colon may be longer.
const datePart = "(\\d{1,4}(?!\\d)|(jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz])[a-z]{0,6})";
const dateInput = new RegExp(`^(?=.*([a-z]{3}|\\b\\d\\d?\\b))(?![^:]*\\d{3}[^\\d:][^:]*\\d{3})(${datePart}[-/.: t]*){2,7}([ap]m|z)?$`, "i");

// In any language, a spreadsheet writes a date as a count of days, or with a number of one or two
// digits. It never writes just two numbers.
const dateOutput = /^\d{5,7}([.,]\d+)?$|^(?!\d+([-/]\d+|\.\d\d?)?$).*\b\d\d?\b/;

const shapeOf = (text) => text.replace(/\d/g, "0");

// indexDates returns a function that returns an item that may be a reference's date. An item in the
// reference's own format doesn't count, because a conversion would have changed the format.
function indexDates(items) {
  const byShape = new Map(items.filter(({ value }) => dateOutput.test(value)).map((item) => [shapeOf(item.value), item]));
  return (reference) => (dateInput.test(reference) ? byShape.entries().find(([shape]) => shape !== shapeOf(reference))?.[1] : undefined);
}

// indexConversions returns a function that returns an item into which a spreadsheet may have turned
// a reference, or else undefined.
export function indexConversions(items) {
  const itemsWithValue = indexNumbers(items);
  const dateOf = indexDates(items);
  return (reference) => itemsWithValue(reference).next().value ?? dateOf(reference);
}
