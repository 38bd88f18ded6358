#!/usr/bin/env bash
# Runs every static check, and fails at the end if any of them has failed: make lint
set -uo pipefail
cd "$(dirname "$0")/.." || exit
source scripts/node.sh

failed=
check() { # check NAME COMMAND...
	echo "lint: $1"
	"${@:2}" || failed="$failed, $1"
}

tool() { go tool -modfile="$root/tools/go.mod" "$@"; }
root=$PWD

tidy() { go mod tidy -diff && go -C tools mod tidy -diff && go -C test/deploy mod tidy -diff; }

formatted() {
	local diff
	diff=$(tool gofumpt -d .) && [ -z "$diff" ] || { printf '%s\nNot formatted: run make fmt.\n' "$diff"; return 1; }
}

modern() {
	local diff
	diff=$(go fix -diff ./... && go -C test/deploy fix -diff ./...) && [ -z "$diff" ] || { printf '%s\ngo fix has proposals: run make fmt.\n' "$diff"; return 1; }
}

linters() { tool golangci-lint run && (cd test/deploy && tool golangci-lint run); } # they include the analyzers of go vet

vet_for() { CGO_ENABLED=0 GOOS=$1 GOARCH=$2 go vet -gcflags 'all=-N -l -dwarf=false' ./cmd/... ./internal/...; }

# optional PROGRAM ARGUMENT... runs a program that tools/go.mod does not provide. Like a test, the check is
# skipped if the program is missing, unless CI=true.
optional() {
	if command -v "$1" >/dev/null; then
		"$@"
	else
		echo "lint: SKIPPED, because $1 is not installed; see CONTRIBUTING.md" >&2
		[ "${CI:-}" != true ]
	fi
}

javascript() {
	local modules=$root/.cache/eslint/node_modules
	! use_node || npm_fetch .cache/eslint eslint@10.18.0 @eslint/js@10.0.1 globals@17.16.0 || return
	NODE_PATH=$modules optional "$modules/.bin/eslint" --config tools/eslint.config.cjs --max-warnings 0 internal/control/page
}

tools=$(scripts/conda-env.sh actionlint=1.7.12 shellcheck=0.11.0) && PATH=$tools:$PATH

check 'go mod tidy' tidy
check gofumpt formatted
check 'go fix' modern
check golangci-lint linters
check 'go vet for 32 bits' vet_for linux 386
check 'go vet for macOS' vet_for darwin arm64
check 'alerts and dashboard queries' optional promtool check rules --lint-fatal deploy/prometheus/rules.yaml internal/metrics/testdata/dashboard_queries.yaml
check 'tests of the alerts' optional promtool test rules deploy/prometheus/rules_test.yaml
check 'GitHub workflows' optional actionlint .github/workflows/*.yaml
check ESLint javascript
check 'shell scripts' optional shellcheck --severity=warning .ci/run scripts/*.sh test/*/*/*.sh test/deploy/rigs/*/*.sh deploy/*/*.sh
[ -z "$failed" ] || { echo "lint: FAILED:${failed#,}" >&2; exit 1; }
