#!/usr/bin/env bash
# Compiles the program for the release targets in .goreleaser.yaml, and vets it for a 32-bit
# platform. The host platform is left to make build, and optimizations are off to save time.
set -euo pipefail
cd "$(dirname "$0")/.."
export CGO_ENABLED=0

# targets KEY prints the values of a list such as "goos: [linux, darwin]".
targets() { sed -n "s/^ *$1: \[\(.*\)\].*/\1/p" .goreleaser.yaml | tr -d , | grep .; }

systems=$(targets goos)
architectures=$(targets goarch)
host=$(go env GOHOSTOS)/$(go env GOHOSTARCH)
for os in $systems; do
	for arch in $architectures; do
		[ "$os/$arch" != "$host" ] || continue
		echo "build $os/$arch"
		GOOS=$os GOARCH=$arch go build -tags grpcnotrace -gcflags 'all=-N -l -dwarf=false' -ldflags '-s -w' -o /dev/null ./cmd/idemproxy
	done
done
echo 'vet linux/386'
GOOS=linux GOARCH=386 go vet -tags grpcnotrace -gcflags 'all=-N -l -dwarf=false' ./cmd/... ./internal/...
