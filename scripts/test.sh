#!/usr/bin/env bash
# Runs tests. Services (redis-server, PostgreSQL …) come from scripts/services.sh.
#
#   scripts/test.sh                  all tests of the program
#   scripts/test.sh deploy           those of what is deployed: chart, image, compose files, control page
#   scripts/test.sh legacy           the program in front of application servers
#   scripts/test.sh differential     the same requests sent directly and through the proxy
#   scripts/test.sh clients          the program with clients that others wrote
#   scripts/test.sh ARGUMENTS        go test with these arguments
#
# The race detector needs a C compiler: without one the tests run without it, except in CI, where
# that is an error.
set -euo pipefail
cd "$(dirname "$0")/.."
export GOTOOLCHAIN=${GOTOOLCHAIN:-go1.27.3} # see the Makefile

services=$(scripts/services.sh "$@")
[ -z "$services" ] || export PATH="$PATH:$services"

race=(-race)
cc=$(go env CC)
if ! command -v "${cc%% *}" >/dev/null; then
	if [ "${CI:-}" = true ]; then
		echo "test: no C compiler ($cc), which the race detector needs: install gcc" >&2
		exit 1
	fi
	echo "test: WITHOUT the race detector: it needs a C compiler, and there is no $cc here" >&2
	race=()
else
	export CGO_ENABLED=1
fi

# What runs the program shares one, built here.
build() { # build FLAG...
	export TEST_PROGRAM=$PWD/.cache/test/idemproxy
	go build "$@" -o "$TEST_PROGRAM" ./cmd/idemproxy
}

if [ "$*" = deploy ]; then
	build -tags grpcnotrace
	npm install --silent --no-save --ignore-scripts --prefix .cache/pages axe-core@4.14.1 @microsoft/fetch-event-source@2.0.1 || [ "${CI:-}" != true ]
	exec go -C test/deploy test -shuffle=on ./...
fi
build "${race[@]}"
[ "$*" != legacy ] || exec go test -count=1 -v ./test/legacy -all
[ "$*" != differential ] || exec go test -count=1 ./test/differential
if [ "$*" = clients ]; then
	npm install --silent --no-save --ignore-scripts --prefix .cache/clients axios axios-retry stripe
	exec go test -count=1 -v -run '^TestClients$' ./test/integration -clients
fi
[ $# = 0 ] || exec go test "${race[@]}" -shuffle=on "$@"
# The end-to-end tests run alone: they keep two processors busy, and their timeouts are real.
go test "${race[@]}" -shuffle=on -timeout 20m -p 1 ./test/e2e/... && failed=0 || failed=1
go list ./... | grep -Ev '/test/(e2e/.*|integration|differential)$' | xargs go test "${race[@]}" -shuffle=on -p 3 && exit $failed
