"""Sends a payment to the URL in its argument, and retries it with the same key."""
import itertools, random, sys, time, urllib.error, urllib.request, uuid


def post(url, key, body, retry_for=120, timeout=1):
    deadline = time.monotonic() + retry_for
    for n in itertools.count():
        pause, request = 0.2 * 2 ** min(n, 5), urllib.request.Request(url, data=body, method="POST")
        request.add_header("Content-Type", "application/json")
        request.add_header("Idempotency-Key", key)
        try:
            return urllib.request.urlopen(request, timeout=timeout)
        except urllib.error.HTTPError as e:  # an error response
            should = e.headers.get("X-Should-Retry")
            temporary = e.code == 429 or e.code >= 500 and "X-Idempotent-Replay" not in e.headers
            retry = should == "true" if should else temporary
            if not retry or time.monotonic() > deadline:
                raise
            pause = max(pause, int(e.headers.get("Retry-After", 0)))
        except OSError:  # no response
            if time.monotonic() > deadline:
                raise
        time.sleep(pause * random.uniform(1, 1.25))


key = str(uuid.uuid4())  # save it with the payment
response = post(sys.argv[1], key, b'{"amount": 1999}')
print(response.status, "replay:", response.headers["X-Idempotent-Replay"])
