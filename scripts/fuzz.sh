#!/usr/bin/env bash
# Runs every fuzz target for the given duration, two at a time: scripts/fuzz.sh 60s
#
# The go command sometimes fails with "context deadline exceeded" when the time runs out while
# a worker is busy, even though it found nothing. This is the only failure that is ignored.
set -euo pipefail
cd "$(dirname "$0")/.."

fuzz() { # fuzz TIME PACKAGE TARGET
	local log
	log=$(mktemp)
	if go test -run '^$' -fuzz "^$3\$" -fuzztime "$1" -parallel 1 "./$2" >"$log" 2>&1; then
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

grep -rHo '^func Fuzz[A-Za-z0-9]*' --include='*_test.go' internal | sed 's|/[^/]*:func | |' | sort |
	xargs -P 2 -L 1 bash -euo pipefail -c 'fuzz "$@"' fuzz "$1"
