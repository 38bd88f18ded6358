#!/usr/bin/env python3
"""Check that a service deduplicates by operation ID.

Run it directly against a test deployment that has no other traffic, not through idemproxy.
It executes the sample request about five times. Exit codes: 0 if every rule holds, 1 if one
is broken, and 2 if the check could not run.

example:
  check.py http://127.0.0.1:3000/v2/payments -H 'X-Account: acme' \\
    --body '{"amount": 100, "reference": "{unique}"}' \\
    --count 'psql "$DATABASE_URL" -Atc "SELECT count(*) FROM payments"'
"""

import argparse
import collections
import concurrent.futures
import http.client
import re
import secrets
import subprocess
import sys
from urllib.parse import urlsplit

HEADER = "Idempotency-Operation"
RACERS = 8

Response = collections.namedtuple("Response", "status body has_id content_type location")


class Broken(Exception):
    """The service breaks a rule."""


class CannotCheck(Exception):
    """The arguments or the deployment don't allow a conclusion."""


def require(condition, problem):
    if not condition:
        raise Broken(problem)


def describe(response):
    return f"{response.status} {response.body[:100]!r} {'with' if response.has_id else 'without'} the ID"


def new_id():
    return secrets.token_urlsafe(32)  # 43 characters, like the proxy's IDs


class Service:
    def __init__(self, args):
        self.args = args
        self.url = urlsplit(args.url)
        self.headers = {"Content-Type": "application/json"}
        for name, _, value in (header.partition(":") for header in args.header):
            self.headers[name.strip().title()] = value.strip()

    def new_body(self, template=None):
        return (self.args.body if template is None else template).replace("{unique}", secrets.token_hex(8))

    def send(self, id, body, query=""):
        kind = http.client.HTTPSConnection if self.url.scheme == "https" else http.client.HTTPConnection
        connection = kind(self.url.netloc, timeout=60)
        try:
            target = self.url._replace(scheme="", netloc="", query="&".join(filter(None, [self.url.query, query]))).geturl()
            connection.request(self.args.method, target, body.encode(), {**self.headers, HEADER: id})
            response = connection.getresponse()
            return Response(response.status, response.read(), response.getheader(HEADER) == id,
                            response.getheader("Content-Type"), response.getheader("Location"))
        except (OSError, http.client.HTTPException) as error:
            raise CannotCheck(f"no response from {self.args.url}: {error}") from error
        finally:
            connection.close()

    def count(self):
        result = subprocess.run(self.args.count, shell=True, stdout=subprocess.PIPE, text=True)
        if result.returncode != 0 or not result.stdout.strip().isdigit():
            raise CannotCheck(f"--count must print only a number, but it printed {result.stdout!r} and exited with {result.returncode}")
        return int(result.stdout)

    def attempt(self, id, body, query=""):
        """Return the response and the number of effects."""
        before = self.count()
        return self.send(id, body, query), self.count() - before

    def execute(self, id):
        """Execute a new operation, and return its body and response."""
        body = self.new_body()
        response, effects = self.attempt(id, body)
        if response.status >= 400 or effects != 1:
            raise CannotCheck(f"a new operation must succeed and raise --count by 1, but it got {describe(response)} and raised it by {effects}; "
                              "put {unique} in any field that must be unique, and make sure that the ID column has room for 43 characters")
        require(response.has_id, f"a success lacks the {HEADER} header; repeat it with every committed result")
        return body, response


def check_repeat(service):
    """A repeated ID gets the first result and has no effect"""
    id = new_id()
    body, first = service.execute(id)
    second, effects = service.attempt(id, body)
    advice = "run the handler and its validation only if the locked row has no result, and never rely on a row count"
    require(effects == 0, f"the repeat took effect again; {advice}")
    require(second[:3] == first[:3], f"the repeat got {describe(second)} instead of {describe(first)}; {advice}")
    require(second == first, "the repeat has another Content-Type or Location; store the headers with the result")


def check_race(service):
    """Concurrent attempts have one effect and one result"""
    id, body, before = new_id(), service.new_body(), service.count()
    with concurrent.futures.ThreadPoolExecutor(RACERS) as pool:
        responses = set(pool.map(lambda _: service.send(id, body), range(RACERS)))
    effects = service.count() - before
    advice = "insert the ID, lock its row, and run the handler in one transaction"
    require(effects == 1, f"{RACERS} attempts had {effects} effects; {advice}")
    results = [r for r in responses if r.has_id or r.status < 500]  # the proxy resends after the other responses
    require(len(results) == 1 and results[0].has_id, f"the attempts got {'; '.join(map(describe, responses))}; {advice}")


def check_other_request(service):
    """An ID that belongs to another request is rejected"""
    id = new_id()
    body, _ = service.execute(id)
    other = service.new_body(service.args.other_body) if service.args.other_body else re.sub(r"\d", lambda d: str(int(d[0]) % 9 + 1), body, count=1)
    if other == body:
        raise CannotCheck("--body has no digit to change; pass --other-body")
    for part, (response, effects) in {"body": service.attempt(id, other), "query": service.attempt(id, body, "other=1")}.items():
        require(effects == 0 and 400 <= response.status < 500 and not response.has_id,
                f"another {part} got {describe(response)} and had {effects} effects; include it in the digest, and respond with 422 without the ID")


def check_rejection(service):
    """A rejection is committed as the result, without any effect"""
    malformed = [service.args.body[:1]] if "json" in service.headers["Content-Type"] else []
    for template in (service.args.invalid_body or ["{}"]) + malformed:
        id, body = new_id(), service.new_body(template)
        first, effects = service.attempt(id, body)
        if first.status < 400:
            raise CannotCheck(f"the service accepts {body}; pass an --invalid-body that it rejects")
        require(first.status < 500, f"{body} got {describe(first)}; respond with a 4xx, and run the handler in a savepoint")
        require(effects == 0, f"{body} was rejected but had an effect; write only through the transaction, and roll back to the savepoint after a 4xx")
        require(first.has_id, f"{body} got {describe(first)}; parse and validate inside once, catch 4xx exceptions there, and commit the 4xx, or a resend of such a request is never answered")
        second = service.send(id, body)
        require(second == first, f"the repeat of {body} got {describe(second)} instead of {describe(first)}; store rejections like successes")
        require(service.attempt(id, service.new_body())[1] == 0, f"the ID of {body} was free afterward; commit the row after a 4xx")


def check_similar_ids(service):
    """IDs are compared in full, including their case"""
    prefix = new_id()[:-1]
    service.execute(prefix + "A")
    response, effects = service.attempt(prefix + "a", service.new_body())
    require(effects == 1, f"an ID that differs in the case of its last letter got {describe(response)}; use a case-sensitive column of at least 43 characters")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url")
    parser.add_argument("--body", required=True, help="a request that succeeds; {unique} becomes a new value in each operation")
    parser.add_argument("--count", required=True, metavar="COMMAND", help="a shell command that prints the number of effects so far")
    parser.add_argument("--invalid-body", action="append", help="a request that is rejected or declined; repeatable (default: {})")
    parser.add_argument("--other-body", help="another request that succeeds (default: --body with its first digit changed)")
    parser.add_argument("-H", "--header", action="append", default=[], help="a header such as 'Authorization: Bearer ...'; repeatable")
    parser.add_argument("-X", "--method", default="POST")
    service = Service(parser.parse_args())
    exit_code = 0
    for check in check_repeat, check_race, check_other_request, check_rejection, check_similar_ids:
        try:
            check(service)
            print(f"ok      {check.__doc__}")
        except Broken as problem:
            print(f"BROKEN  {check.__doc__}: {problem}")
            exit_code = 1
        except CannotCheck as problem:
            print(f"cannot check: {problem}", file=sys.stderr)
            return exit_code or 2
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
