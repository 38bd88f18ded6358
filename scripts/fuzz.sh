#!/usr/bin/env bash
# Runs every fuzz target for the given duration, two at a time: scripts/fuzz.sh 60s
#
# The fuzzer sometimes fails with "context deadline exceeded" when the time runs out while
# a worker is busy, even though it found nothing. This is the only failure that is ignored.
set -euo pipefail
cd "$(dirname "$0")/.."

fuzz() { # fuzz TIME PACKAGE TARGET
	local log test=$PWD/.cache/fuzz/$2/test
	log=$(mktemp)
	if (cd "$2" && "$test" -test.run '^$' -test.fuzz "^$3\$" -test.fuzztime "$1" -test.parallel 1 -test.fuzzcachedir "${test%/*}") >"$log" 2>&1; then
		printf -- '--- %s in ./%s\n%s\n' "$3" "$2" "$(tail -n 3 "$log")"
	elif grep -q 'context deadline exceeded' "$log" && ! grep -qE 'Failing input written|panic:' "$log"; then
		printf -- '--- %s in ./%s\nthe time ran out while a worker was busy; no failures found\n' "$3" "$2"
	else
		printf -- '--- %s in ./%s FAILED\n%s\n' "$3" "$2" "$(cat "$log")"
		rm -f "$log"
		return 1
	fi
	rm -f "$log"
}
export -f fuzz

targets=$(grep -rHo '^func Fuzz[A-Za-z0-9]*' --include='*_test.go' internal | sed 's|/[^/]*:func | |' | sort)

# Instrument only this module. go test -fuzz would instrument every dependency too, which takes minutes.
for package in $(cut -d ' ' -f 1 <<<"$targets" | uniq); do
	go test -c -vet=off -gcflags "$(go list -m)/...=-d=libfuzzer" -o ".cache/fuzz/$package/test" "./$package"
done
xargs -P 2 -L 1 bash -euo pipefail -c 'fuzz "$@"' fuzz "$1" <<<"$targets"
