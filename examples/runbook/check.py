"""Check the unresolved operations of one endpoint: step 2 of docs/operations/unknown-outcomes.md.

It reads failed.csv and all.csv, writes checked.csv, and prints why it leaves a row blank. It
changes no key. As written, it searches the sample API of `idemproxy demo --api 127.0.0.1:3000`.

To adapt it, change the settings below, search(), and SEARCHES at the end of this file:

- If the request calls a payment provider, add a search of the provider to SEARCHES. A crash rolls
  back your transaction, but not the charge. Authorized and pending payments count as charges.
- Each search must see every client's payments, and each reference must identify one operation
  across all clients. An order number doesn't do that for partial refunds.
- If several operations share one path, set ROUTE to a route that guards only the operation that
  you search for. That applies to SOAP, JSON-RPC, and GraphQL, and to operations that differ only
  in their host or query string, such as ?action=refund. Without such a route, the export can't
  tell a payment from a refund, so check by hand.
- Matches of error_if stay blank unless you add their cause to SELECTED. Do that only after you
  have limited failed.csv to an outage, or the import releases the keys of old declines.
- For another endpoint, import your answers first. Then repeat all three steps with its search.
"""

from __future__ import annotations

import bisect
import csv
import html
import json
import re
import sys
import unicodedata
import urllib.parse
import urllib.request
from collections import Counter
from collections.abc import Callable
from datetime import datetime, timedelta
from decimal import ROUND_DOWN, ROUND_UP, Context, Decimal
from pathlib import Path

Path("checked.csv").unlink(missing_ok=True)  # if this run stops, the answers of an earlier one must not be imported

REQUEST = r"POST /payments"  # the requests whose effect search() finds; with an ID: r"POST /orders/[^/]+/pay"
ROUTE = None                 # the name of their route, if other operations have the same path
HEADERS = {}                 # your API's credentials
SELECTED = []                # ["200 error_if"], if failed.csv covers only an outage, so that no match is a decline

# The references of two such requests that succeeded, copied from the proxy's log. A search that
# finds both doesn't lag, and doesn't stop at the newest page.
EARLIER = "inv-0"            # from an hour before the first unresolved operation
KNOWN = "inv-99"             # from an hour after the last unresolved operation
PERIOD = None                # with exported(), their times in the log: ("2027-01-09T10:00:00Z", "2027-01-09T13:30:00Z")


def search(reference: str) -> list[str]:
    url = "http://127.0.0.1:3000/payments?" + urllib.parse.urlencode({"reference": reference})
    with urllib.request.urlopen(urllib.request.Request(url, headers=HEADERS), timeout=30) as response:
        return [payment["reference"] for payment in json.load(response)["data"]]


def exported(file: str, column: str, status: str, paid: list[str]) -> Callable[[str], list[str]]:
    """Returns a search of a CSV file. It finds a reference that column has exactly once, in a row whose status is in paid."""
    if not PERIOD:
        sys.exit(f"Set PERIOD to the times of EARLIER and KNOWN, because {file} proves nothing about other times.")

    results: dict[str, list[str]] = {}
    rows, _, above = read(file, [column, status])
    texts = list(enumerate(map(words, above), 1))  # a title, or a merged export with other columns
    for line, row in rows.items():
        reference, state = row[column].strip(), row[status].strip()
        if re.fullmatch(r"|#\S+[!?]|##+|Err:\d+", reference):  # empty, or a spreadsheet's error
            sys.exit(f"{file}, line {line}: the row has no reference in {column!r}. Remove it only if it is none of the unresolved operations.")
        is_paid = state.casefold() in map(str.casefold, paid)
        results.setdefault(reference, []).append(reference if is_paid else f"line {line} of {file} has the status {state!r}")

        # After a stray quote, a cell with line breaks can hold the rows that follow.
        texts += [(line, words(text)) for text in {reference, re.sub(r"(?<=\d)\W(?=\d{3}\b)", "", reference), *(cell for cell in row.values() if "\n" in cell)}]
    phrases = sorted((text[space.start():space.start() + 1024], line) for line, text in texts for space in re.finditer(" (?=.)", text))
    values = index_numbers(list(results))
    dates = {re.sub(r"\d", "0", cell) for cell in results if DATE_OUTPUT.fullmatch(cell)}  # their formats; a conversion changes the format
    parts = {frozenset(words(cell).split()) for cell in results if dates and DATE_OUTPUT.fullmatch(cell)}  # or swaps the day and the month
    parts |= {int(match[1] or match[2]) for cell in results if (match := DATE_NUMBER.fullmatch(cell))}

    def find(reference: str) -> list[str]:
        if reference in results:
            return results[reference]
        i = bisect.bisect_left(phrases, (words(reference), 0))
        if i < len(phrases) and phrases[i][0].startswith(words(reference)):
            return [f"line {phrases[i][1]} of {file} may have it in another spelling"]
        if DATE_INPUT.fullmatch(reference) and (dates - {re.sub(r"\d", "0", reference)} or parts & date_values(reference)):
            return [f"a spreadsheet may have turned it into a date in {file}"]
        cells = [kept.get(float(Context(digits, rounding, traps=[]).plus(value)))
                 for value in numbers(reference) for digits, kept in values.items() for rounding in (ROUND_DOWN, ROUND_UP)]
        return [f"a spreadsheet may have turned it into {cell!r}" for cell in cells if cell][:1]

    find.__name__ = file
    return find


# The references that a spreadsheet may take for a date or a time, and the cells that it may then write, in any language.
DATE_INPUT = re.compile(r"(?i)(?=.*([a-z]{2}|:|\b(0?[1-9]|1[0-2])\b))(?![^:]*\d{3}[^\d:][^:]*\d{3})(?!(\d\d?[-/. ]+)?(\d{3}|(0\d|1[0-8])\d\d)([-/. ]+\d\d?)?$)"
                        r"((\d{1,4}(?!\d)|(?<=[\d ])[ap]m|(jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz])[a-z]{0,6})[-/.: t]*){2,7}z?")
MONTH = r"[^\W\d_][^\W\d_A-Z]{2,8}\.?"
DATE_OUTPUT = re.compile(rf"(\d\d?|\d{{4}})[-/. ]+(\d\d?|{MONTH})[-/. ]+(\d\d?|\d{{4}})\.?( .*)?|\d\d?[-/. ]+{MONTH}"
                         r"|.* \d\d?, \d{4}|\d+ ?[年月년월].*|[^a-z]*\d:\d\d\b.*|0[.,]\d+|\d{1,3}[.,]\d{5,}")
DATE_NUMBER = re.compile(rf"(\d{{5,7}})(?:[.,]\d+)?|{MONTH}[-/. ]+(\d\d)")  # a count of days, or a month and year; compared by value


def date_values(reference: str) -> set[int | frozenset[str]]:
    """Returns the reference's words, its possible years, and the day counts of the dates that have all of its numbers."""
    parts = {int(n) for n in re.findall(r"\d+", re.sub(r"(?i)\d+(:| ?[ap]m).*", "", reference))}
    years = {datetime.now().year, datetime.now().year - 1, *(n if n >= 100 else start + (n - start) % 100 for n in parts for start in (1930, 1950))}
    dates = [(y, m, d) for y in years for m in range(1, 13) for d in {1, *parts} if d <= 31 and parts <= {y, y % 100, m, d}]
    return {frozenset(words(reference).split()), *(n % 100 for n in parts), *((datetime(y, m, 1) - datetime(1899, 12, 31)).days + d for y, m, d in dates)}


def words(text: str) -> str:
    """Returns the ASCII words of text between spaces, without case, escapes, or leading zeros."""
    text = html.unescape(urllib.parse.unquote(re.sub(r"\\u[0-9a-fA-F]{4}", " ", text)))
    if not text.isascii():
        text = "".join(c for c in unicodedata.normalize("NFKC", text) if unicodedata.category(c) != "Cf")
    return " " + "".join(word.lower().lstrip("0").rjust(1, "0") + " " for word in re.findall("[A-Za-z0-9]+", text))


def numbers(text: str) -> list[Decimal]:
    """Returns the values that text has with a decimal point, and with a decimal comma."""
    forms = {text} if text.isdecimal() else {re.sub(rf"(?<=\d)[{group}'’\s](?=\d{{3}}(?!\d))", "", text).replace(",", ".") for group in ",."}
    return [Decimal(n[1]) for form in forms if (n := re.fullmatch(r"[^\w.]*((\d+(\.\d+)?|\.\d+)([eE][+-]?\d{1,9})?)\W*", form))]


def index_numbers(cells: list[str]) -> dict[int, dict[float, str]]:
    """Returns the cells that a spreadsheet may have written, by their number of significant digits and their value."""
    # It leaves only zeros after the 15th digit, and its exponents have a sign. Other letters and hyphens make a cell text.
    suspects = [cell for cell in cells if not re.search(r"^[1-9][0-9]{14}0*[1-9][0-9]*$|[eE]\d|[a-df-zA-DF-Z]|\d-\d", cell)]
    values = {10: {float(cell): cell for cell in suspects if len(cell) <= 10 and cell.isdecimal()}}  # a fast path for the common case
    for cell, value in ((cell, value) for cell in suspects if len(cell) > 10 or not cell.isdecimal() for value in numbers(cell)):
        digits = min(15, max(len(value.as_tuple().digits), 1 if "e" in cell.lower() else 10))  # Excel shows as few as 10
        values.setdefault(digits, {})[float(f"{value:.{digits - 1}e}")] = cell
    return values


def read(file: str, required: list[str]) -> tuple[dict[int, dict[str, str]], list[str], list[str]]:
    """Returns the rows of a CSV file by their line numbers, its columns, and the lines above the first with the required columns."""
    try:
        with open(file, newline="", encoding="utf-8-sig") as text:
            lines = text.readlines() or [""]
        patterns = [re.compile(rf'(^|[,;\t])[\s"]*{re.escape(name)}[\s"]*([,;\t]|$)', re.IGNORECASE) for name in required]
        start = next((i for i, line in enumerate(lines) if all(pattern.search(line) for pattern in patterns)), 0)
        reader = csv.reader(lines, delimiter=max(",;\t", key=lines[start].count), skipinitialspace=True, strict=True)
        records = {reader.line_num: cells for cells in reader if "".join(cells).strip()}
    except UnicodeDecodeError:
        sys.exit(f"{file} is not encoded in UTF-8. Export it again, or save it as CSV UTF-8.")
    except OSError as error:
        sys.exit(f"{file} can't be read: {error.strerror}.")
    except csv.Error as error:
        sys.exit(f"{file}, line {reader.line_num}: {error}. Look for a stray quote on this line or above it.")

    header = [name.strip() for name in records.pop(next((line for line in records if line > start), 0), [])]
    columns = [next((want for want in required if want not in header and want.lower() == name.lower()), name) for name in header]
    if any(columns.count(name) != 1 for name in required):
        sys.exit(f"{file}: the header must name each of the columns {required} exactly once, but line {start + 1} has {header}.")
    for line, cells in list(records.items()):
        names = [cell.strip("\ufeff\" ").lower() for cell in cells]
        if line <= start and (len(cells) != len(columns) or not all(names[columns.index(name)] for name in required)):
            del records[line]  # a title, unlike the rows that sorting has moved above the header
        elif len(cells) != len(columns):
            sys.exit(f"{file}, line {line}: the row has {len(cells)} cells, but the header has {len(columns)}.")
        elif all(name.lower() in names for name in required) and names != [name.lower() for name in columns]:
            sys.exit(f"{file}, line {line}: another header has different columns. Give every page the same columns.")
    return {line: dict(zip(columns, cells)) for line, cells in records.items()}, columns, lines[:start]


def parse_time(text: str) -> datetime:
    try:
        return datetime.strptime(re.sub(r"\.\d+", "", text.strip()), "%Y-%m-%dT%H:%M:%S%z")
    except ValueError:
        sys.exit(f"{text!r} is not a time like 2027-01-09T10:00:00Z. Check PERIOD, and the column 'since' of failed.csv.")


def check(row: dict[str, str], uses: Counter[str]) -> tuple[str, str]:
    """Returns the row's outcome, or an empty one and the reason."""
    reference, cause = row["reference"], row["cause"]
    if row["state"] != "unknown" and not cause.startswith("5") and cause not in SELECTED:
        return "", "the service may have rejected it on purpose"
    if not row["path"]:
        return "", "it has no path, so its endpoint is unknown"
    if not re.fullmatch(REQUEST, row["method"] + " " + row["path"]) or ROUTE not in (None, row["route"]):
        return "", f"the search doesn't cover {row['method']} {row['path']} on the route {row['route']}"
    if not reference or row["reference_inexact"] != "false":
        return "", "its reference is missing or inexact"
    if uses[reference] != 1:
        return "", f"all.csv has {uses[reference]} keys with its reference"
    hour = timedelta(hours=1)  # a server error has the time of its response, which can come long after the charge
    if PERIOD and not parse_time(PERIOD[0]) + hour <= parse_time(row["since"]) <= parse_time(PERIOD[1]) - hour:
        return "", "EARLIER must be from an hour before it, and KNOWN from an hour after it"
    try:
        found = [find(reference) for find in SEARCHES]
    except Exception as error:
        return "", f"the search failed: {error!r}"
    if all(result == [] for result in found):
        return "not-executed", ""
    if all(result == [reference] for result in found):
        return "executed", ""  # no response: the payment may belong to another client
    results = "; ".join(f"{find.__name__} found {result or 'nothing'}" for find, result in zip(SEARCHES, found))
    return "", f"{results}. Check it by hand."


def prove_searches() -> None:
    """Stops unless every search finds a success on each side of the unresolved operations."""
    if not SEARCHES:
        sys.exit("SEARCHES is empty. Add a search of each system that the request changes.")
    if EARLIER == KNOWN:
        sys.exit("EARLIER and KNOWN must differ: one is from before the unresolved operations, and one from after them.")
    for find in SEARCHES:
        for reference in EARLIER, KNOWN:
            if (found := find(reference)) != [reference]:
                sys.exit(f"The search cannot find {reference}. Its result in {find.__name__} is {found}. Check that no pages are missing, "
                         "that the system stores this reference and doesn't lag, and that any URL, credentials, and paid statuses are right. "
                         "If several providers share your payments, merge their exports into one file, because one alone releases paid orders.")


def main() -> None:
    sys.stdout.reconfigure(errors="backslashreplace")  # the terminal may lack a reference's characters
    prove_searches()
    rows, columns, _ = read("failed.csv", ["since", "state", "cause", "route", "method", "path", "reference", "reference_inexact", "outcome"])
    uses = Counter(row["reference"] for row in read("all.csv", ["key_hash", "reference"])[0].values())
    for row in rows.values():
        row["outcome"], reason = check(row, uses)
        print(row["reference"], row["cause"], row["outcome"] or "left blank: " + reason)

    with open("checked.csv", "w", newline="", encoding="utf-8") as checked:
        csv.writer(checked).writerows([columns, *(map(row.get, columns) for row in rows.values())])
    if (others := sum(uses.values()) - len(rows)) > 0:
        print(others, "unresolved or declined keys are not in failed.csv. Export them when they are old enough.")


# One function for each system that the request changes, such as your service and its payment provider.
# Each returns the references of the payments that it finds, and leaves out declined ones. For a CSV
# export, add exported("provider.csv", column="order", status="status", paid=["succeeded"]).
SEARCHES = [search]

main()
