"""Check the failed operations of one endpoint: step 2 of docs/operations/unknown-outcomes.md.

It reads failed.csv and all.csv, writes checked.csv, and prints why it leaves a row blank. It
changes no key. As written, it searches the sample API of `idemproxy demo --api 127.0.0.1:3000`.

To adapt it, change the settings below, and search():

- If the request calls a payment provider, add a search of the provider to SEARCHES. A crash rolls
  back your transaction, but not the charge. Authorized and pending payments count as charges.
- Each search must see every client's payments, and each reference must identify one operation
  across all clients. An order number doesn't do that for partial refunds.
- If several operations share one path, set ROUTE to a route that guards only the operation that
  you search for. That applies to SOAP, JSON-RPC, and GraphQL, and to operations that differ only
  in their host or query string, such as ?action=refund. Without such a route, the export can't
  tell a payment from a refund, so check by hand.
- Matches of error_if stay blank unless you add their cause to SELECTED. Do that only after you
  have limited failed.csv to an outage, or the import frees the keys of old declines.

For another endpoint, import your answers first. Then repeat all three steps with its search.
"""

import csv
import json
import re
import sys
import urllib.parse
import urllib.request
from collections import Counter

REQUEST = r"POST /payments"  # the requests whose effect search() finds; with an ID: r"POST /orders/[^/]+/pay"
ROUTE = None                 # the name of their route, if other operations have the same path
KNOWN = "inv-0"              # the reference of such a request that succeeded after the failures, copied from the proxy's log
HEADERS = {}                 # your API's credentials
SELECTED = []                # ["200 error_if"], if failed.csv covers only an outage, so that no match is a decline

def search(reference):
    url = "http://127.0.0.1:3000/payments?" + urllib.parse.urlencode({"reference": reference})
    with urllib.request.urlopen(urllib.request.Request(url, headers=HEADERS), timeout=30) as response:
        return [payment["reference"] for payment in json.load(response)["data"]]

# One function for each system that the request changes, such as your service and its payment provider.
# Each returns the references of the payments that it finds, and leaves out declined ones.
SEARCHES = [search]

def check(row):
    """Returns the row's outcome, or an empty one and the reason."""
    reference, cause = row["reference"], row["cause"]
    if not row["path"]:
        return "", "it has no path, so its endpoint is unknown"
    if not re.fullmatch(REQUEST, row["method"] + " " + row["path"]) or ROUTE not in (None, row["route"]):
        return "", f"the search doesn't cover {row['method']} {row['path']} on the route {row['route']}"
    if row["state"] != "unknown" and not cause.startswith("5") and cause not in SELECTED:
        return "", "the service may have rejected it on purpose"
    if not reference or row["reference_inexact"] != "false":
        return "", "its reference is missing or inexact"
    if uses[reference] != 1:
        return "", f"all.csv has {uses[reference]} keys with its reference"
    try:
        found = [find(reference) for find in SEARCHES]
    except Exception as error:
        return "", f"the search failed: {error!r}"
    if all(result == [] for result in found):
        return "not-executed", ""
    if all(result == [reference] for result in found):
        return "executed", ""  # no response: the payment may belong to another client
    return "", f"the searches found {found}, so check it by hand"

def read(name):
    with open(name, newline="", encoding="utf-8") as file:
        reader = csv.DictReader(file)
        return list(reader), reader.fieldnames

for find in SEARCHES:
    if find(KNOWN) != [KNOWN]:
        sys.exit(f"The search cannot find {KNOWN}. In {find.__name__}(), check the URL and credentials, and that the system stores this reference and doesn't lag.")

rows, columns = read("failed.csv")
all_rows, _ = read("all.csv")
uses = Counter(row["reference"] for row in all_rows)
with open("checked.csv", "w", newline="", encoding="utf-8") as checked:
    out = csv.DictWriter(checked, columns)
    out.writeheader()
    for row in rows:
        row["outcome"], reason = check(row)
        print(row["reference"], row["cause"], row["outcome"] or "left blank: " + reason)
        out.writerow(row)
if len(all_rows) > len(rows):
    print(len(all_rows) - len(rows), "failed keys are not in failed.csv. Export them when they are old enough.")
