#!/usr/bin/env bash
# Prints the newest entry of CHANGELOG.md as the notes of a GitHub release. It needs Perl.
#
#   scripts/release-notes.sh https://github.com/acme/idemproxy/blob/v1.2.3
#
# The argument is the URL of the release's files. GitHub resolves no relative links in a release, and shows each line
# break, so the links are made absolute and the paragraphs are unwrapped.
set -euo pipefail
[ $# = 1 ] || { echo 'usage: scripts/release-notes.sh URL-OF-THE-FILES' >&2; exit 2; }
source=$1 perl -0777 -ne '
	($_) = /^## \d[^\n]*\n+(.*?)(?=^## |\z)/ms or die "release-notes: CHANGELOG.md has no entry for a version\n";
	s{\]\(\K(?!\w+:|#)}{$ENV{source}/}g;
	s{(?<=\S)\n(?! *(\n|[-#|]|\d+\. |\z)) *}{ }g;
	print' "$(dirname "$0")/../CHANGELOG.md"
