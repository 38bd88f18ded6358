#!/usr/bin/env bash
# Runs the tests of the stores and the end-to-end tests on other servers than those of `make test`:
# on PostgreSQL 13 with this machine's Redis, and on the newest PostgreSQL with the newest Redis.
# They come from conda-forge, and stay in .cache.
#
#   scripts/test-servers.sh              all of them
#   scripts/test-servers.sh ARGUMENTS    go test with these arguments, on each pair
set -euo pipefail
cd "$(dirname "$0")/.."

if ! command -v micromamba >/dev/null; then
	echo "test-servers: install micromamba, which fetches the servers" >&2
	exit 1
fi

[ $# -gt 0 ] || set -- -skip '/^(memory|file)$' ./internal/store/... ./test/e2e/...
arguments=("$@")

run() ( # run NAME PACKAGE...: tests with these servers
	dir=$PWD/.cache/servers/$1 && shift
	micromamba create -qy -p "$dir" --override-channels -c conda-forge "$@" || exit
	export PATH=$dir/bin:$PATH
	unset TEST_REDIS TEST_POSTGRES # they start their own
	echo "test-servers: $(postgres --version), $(redis-server --version | cut -d ' ' -f 1-3)"
	scripts/test.sh -count=1 "${arguments[@]}"
)

run oldest postgresql=13 && failed=0 || failed=1
run newest postgresql redis-server && exit $failed
