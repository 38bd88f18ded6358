#!/usr/bin/env bash
# Runs the store tests and the end-to-end tests against two more pairs of servers: PostgreSQL 13
# with the Redis of `make test`, and the newest PostgreSQL with the newest Redis. The servers
# come from conda-forge and are kept in .cache.
#
#   test/rigs/test-servers.sh              all of these tests
#   test/rigs/test-servers.sh ARGUMENTS    go test with these arguments, on each pair
set -euo pipefail
cd "$(dirname "$0")/../.."

if ! command -v micromamba >/dev/null; then
	echo "test-servers: install micromamba, which fetches the servers" >&2
	exit 1
fi

[ $# -gt 0 ] || set -- -p 3 -skip '/^(memory|file)$' ./internal/store/... ./test/e2e/...
arguments=("$@")

run() ( # run NAME PACKAGE... runs the tests with these conda packages
	dir=$PWD/.cache/servers/$1 && shift
	micromamba create -qy -p "$dir" --override-channels -c conda-forge "$@" || exit
	export PATH=$dir/bin:$PATH
	unset TEST_REDIS TEST_POSTGRES # make the tests start their own servers
	echo "test-servers: $(postgres --version), $(redis-server --version | cut -d ' ' -f 1-3)"
	scripts/test.sh "${arguments[@]}"
)

run oldest postgresql=13 && failed=0 || failed=1
run newest postgresql redis-server && exit $failed
