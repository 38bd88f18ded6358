# shellcheck shell=bash
# Functions for the scripts that need Node.js. Source this file in the repository's root.

# use_node puts conda-forge's Node.js first on PATH, unless npm and version 26 or newer are already there.
use_node() {
	command -v npm >/dev/null && node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' && return
	local dir
	dir=$(scripts/conda-env.sh nodejs=26.10.0)
	[ -d "$dir" ] || { echo 'Node.js 26 is not installed; install it, or install micromamba to have it fetched' >&2; return 1; }
	PATH=$dir:$PATH
}

# npm_fetch DIRECTORY NAME@VERSION... ignores whatever was published after a fixed date, which also pins the
# packages' own dependencies. Move the date to use a newer version.
npm_fetch() {
	use_node && npm install --loglevel error --before 2027-01-09 --no-audit --no-fund --no-save --ignore-scripts \
		--cache .cache/npm --prefix "$@"
}
