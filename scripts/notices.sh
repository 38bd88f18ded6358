#!/bin/sh
# Prints the licenses of Go and of every module in the program: scripts/notices.sh >FILE
# Fails if a module has no license, or one that isn't recognized as permissive.
set -eu
cd "$(dirname "$0")/.."

# Phrases that identify the MIT, BSD, Apache 2.0 and ISC licenses, and more restrictive ones.
permissive='Permission is hereby granted, free of charge|Redistribution and use in source and binary forms|Apache License,? Version 2\.0|Permission to use, copy, modify, and(/or)? distribute'
restrictive='GNU |Mozilla Public|Eclipse Public|Common Development|Server Side Public|Business Source|Commons Clause|Elastic License|Creative Commons'

# The Linux build uses a superset of the macOS build's modules.
modules=$(GOOS=linux CGO_ENABLED=0 go list -deps \
	-f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}}{{"\t"}}{{.Dir}}{{end}}{{end}}' ./cmd/idemproxy)

echo 'idemproxy contains the software below, under these licenses.'
{
	go env GOVERSION GOROOT | paste - -
	printf '%s\n' "$modules" | sort -u
} | while IFS='	' read -r name dir; do
	printf '\n================ %s\n' "$name"
	license=
	for file in "$dir"/LICEN[CS]E* "$dir"/COPYING* "$dir"/NOTICE* "$dir"/PATENTS*; do
		[ -f "$file" ] || continue
		printf '\n'
		cat "$file"
		case $file in */NOTICE* | */PATENTS*) continue ;; esac
		license=$(tr -s '[:space:]' ' ' <"$file")
		if ! printf %s "$license" | grep -qE "$permissive" || printf %s "$license" | grep -qE "$restrictive"; then
			echo "notices: the license of $name is not known to be permissive. Read $file, then remove the module or add a phrase to scripts/notices.sh" >&2
			exit 1
		fi
	done
	[ "$license" ] || { echo "notices: $name has no license in $dir" >&2; exit 1; }
done
