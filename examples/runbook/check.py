"""Check the unresolved operations of one endpoint: step 2 of docs/operations/unknown-outcomes.md.

It reads failed.csv and all.csv, writes checked.csv, and prints why it leaves a row blank. It
changes no key. As written, it searches the sample API of `idemproxy demo --api 127.0.0.1:3000`.

To adapt it, change the settings below, search(), and SEARCHES at the end of this file:

- If the request calls a payment provider, add a search of the provider to SEARCHES. A crash rolls
  back your transaction, but not the charge. Authorized and pending payments count as charges.
  To search a CSV export instead of an API, use exported().
- Each search must see every client's payments, and each reference must identify one operation
  across all clients. An order number doesn't do that for partial refunds.
- If several operations share one path, set ROUTE to a route that guards only the operation that
  you search for. That applies to SOAP, JSON-RPC, and GraphQL, and to operations that differ only
  in their host or query string, such as ?action=refund. Without such a route, the export can't
  tell a payment from a refund, so check by hand.
- Matches of error_if stay blank unless you add their cause to SELECTED. Do that only after you
  have limited failed.csv to an outage, or the import releases the keys of old declines.

For another endpoint, import your answers first. Then repeat all three steps with its search.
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

REQUEST = r"POST /payments"  # the requests whose effect search() finds; with an ID: r"POST /orders/[^/]+/pay"
ROUTE = None                 # the name of their route, if other operations have the same path
HEADERS = {}                 # your API's credentials
SELECTED = []                # ["200 error_if"], if failed.csv covers only an outage, so that no match is a decline

# The references of two such requests that succeeded, copied from the proxy's log. A search that
# finds both doesn't lag, and doesn't stop at the newest page.
EARLIER = "inv-0"            # from before the first unresolved operation
KNOWN = "inv-99"             # from an hour after the last unresolved operation
PERIOD = None                # with exported(), their times in the log: ("2027-01-09T10:00:00Z", "2027-01-09T13:30:00Z")


def search(reference: str) -> list[str]:
    url = "http://127.0.0.1:3000/payments?" + urllib.parse.urlencode({"reference": reference})
    with urllib.request.urlopen(urllib.request.Request(url, headers=HEADERS), timeout=30) as response:
        return [payment["reference"] for payment in json.load(response)["data"]]


def exported(file: str, column: str, status: str, paid: list[str]) -> Callable[[str], list[str]]:
    """Returns a search of a CSV file, whose references are in column.

    The search finds a reference if it has exactly one row, whose status column has a value in paid.
    It returns nothing only if no row has the reference, even in another spelling.
    """
    if not PERIOD:
        sys.exit(f"Set PERIOD to the times of EARLIER and KNOWN, because {file} proves nothing about other times.")

    results: dict[str, list[str]] = {}
    phrases: list[tuple[str, int]] = []  # the words of a cell from each word on, and its line
    converted = ""
    for line, row in read(file, [column, status])[0].items():
        reference, state = row[column].strip(), row[status].strip()
        if not reference:
            sys.exit(f"{file}, line {line}: the row has no reference in {column!r}. Remove it only if it is none of the unresolved operations.")
        is_paid = state.casefold() in map(str.casefold, paid)
        results.setdefault(reference, []).append(reference if is_paid else f"line {line} of {file} has the status {state!r}")
        if SCIENTIFIC.fullmatch(reference):
            converted = f"a spreadsheet may have turned it into {reference!r} on line {line} of {file}"

        # After a stray quote, a cell with line breaks can hold the rows that follow.
        for text in {reference, re.sub(r"(?<=\d)\W(?=\d{3}\b)", "", reference), *(cell for cell in row.values() if "\n" in cell)}:
            phrase = words(text)
            phrases += [(phrase[space.start():space.start() + 1024], line) for space in re.finditer(" (?=.)", phrase)]
    phrases.sort()

    def find(reference: str) -> list[str]:
        if reference in results:
            return results[reference]
        for phrase in map(words, spellings(reference)):
            i = bisect.bisect_left(phrases, (phrase, 0))
            if i < len(phrases) and phrases[i][0].startswith(phrase):
                return [f"line {phrases[i][1]} of {file} may have it in another spelling"]
        if DATE.fullmatch(reference):
            return [f"a spreadsheet may have turned it into a date in {file}"]
        return [converted] if converted and NUMBER.fullmatch(reference) else []

    find.__name__ = file
    return find


# The references that a spreadsheet may take for a number or a date, and so replace beyond recognition.
NUMBER = re.compile(r"\d+(e\d+)?", re.IGNORECASE)
SCIENTIFIC = re.compile(r"\d([.,]\d+)?e[+-]\d+", re.IGNORECASE)
DATE_PART = r"(\d\d?|(19|20)\d\d|jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)"
DATE = re.compile(rf"{DATE_PART}([-/.: ]{DATE_PART}){{1,2}}", re.IGNORECASE)


def words(text: str) -> str:
    """Returns the ASCII words of text between spaces, without case, escapes, or leading zeros."""
    text = html.unescape(urllib.parse.unquote(re.sub(r"\\u[0-9a-fA-F]{4}", " ", text)))
    if not text.isascii():
        text = "".join(c for c in unicodedata.normalize("NFKC", text) if unicodedata.category(c) != "Cf")
    return " " + "".join(word.lower().lstrip("0").rjust(1, "0") + " " for word in re.findall("[A-Za-z0-9]+", text))


def spellings(reference: str) -> list[str]:
    """Returns the reference, and what a spreadsheet's 15 digits leave of a long number."""
    if not re.fullmatch("[0-9]{16,}", reference):
        return [reference]
    number = int(reference)
    unit = 10 ** max(0, len(str(number)) - 15)
    return [reference, str(number // unit * unit), str((number // unit + 1) * unit)]


def read(file: str, required: list[str]) -> tuple[dict[int, dict[str, str]], list[str]]:
    """Returns the rows of a CSV file by their line numbers, and its columns."""
    try:
        with open(file, newline="", encoding="utf-8-sig") as text:
            lines = text.readlines()
    except UnicodeDecodeError:
        sys.exit(f"{file} is not encoded in UTF-8. Export it again, or save it as CSV UTF-8.")
    except OSError as error:
        sys.exit(f"{file} can't be read: {error.strerror}.")

    header = lines[0] if lines else ""
    reader = csv.reader(lines, delimiter=max(",;\t", key=header.count), skipinitialspace=True, strict=True)
    try:
        columns = [name.strip() for name in next(reader, [])]
        records = {reader.line_num: cells for cells in reader if "".join(cells).strip()}
    except csv.Error as error:
        sys.exit(f"{file}, line {reader.line_num}: {error}. Look for a stray quote on this line or above it.")

    for name in required:
        if columns.count(name) != 1:
            sys.exit(f"{file}: the first line must name the column {name!r} exactly once, but it has {columns}. Remove any lines above the header.")
    for line, cells in records.items():
        if len(cells) != len(columns):
            sys.exit(f"{file}, line {line}: the row has {len(cells)} cells, but the header has {len(columns)}.")
        names = [cell.strip("\ufeff\" ") for cell in cells]
        if set(required) <= set(names) and names != columns:
            sys.exit(f"{file}, line {line}: another header has different columns. Give every page the same columns.")
    return {line: dict(zip(columns, cells)) for line, cells in records.items()}, columns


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
    if PERIOD and not parse_time(PERIOD[0]) <= parse_time(row["since"]) <= parse_time(PERIOD[1]) - timedelta(hours=1):
        return "", "it is from before EARLIER, or less than an hour before KNOWN"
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
            found = find(reference)
            if found != [reference]:
                sys.exit(f"The search cannot find {reference}. Its result in {find.__name__} is {found}. Check that no pages are missing, "
                         "that the system stores this reference and doesn't lag, and that any URL, credentials, and paid statuses are right.")


def main() -> None:
    sys.stdout.reconfigure(errors="backslashreplace")  # the terminal may lack a reference's characters
    prove_searches()
    rows, columns = read("failed.csv", ["since", "state", "cause", "route", "method", "path", "reference", "reference_inexact", "outcome"])
    all_rows, _ = read("all.csv", ["key_hash", "reference"])
    uses = Counter(row["reference"] for row in all_rows.values())

    with open("checked.csv", "w", newline="", encoding="utf-8") as checked:
        out = csv.DictWriter(checked, columns)
        out.writeheader()
        for row in rows.values():
            row["outcome"], reason = check(row, uses)
            print(row["reference"], row["cause"], row["outcome"] or "left blank: " + reason)
            out.writerow(row)
    if len(all_rows) > len(rows):
        print(len(all_rows) - len(rows), "unresolved or declined keys are not in failed.csv. Export them when they are old enough.")


# One function for each system that the request changes, such as your service and its payment provider.
# Each returns the references of the payments that it finds, and leaves out declined ones. For a CSV
# export, add exported("provider.csv", column="order", status="status", paid=["succeeded"]).
SEARCHES = [search]

if __name__ == "__main__":
    main()
