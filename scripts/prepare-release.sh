#!/usr/bin/env bash
# Edits a clean checkout so that it is ready to be committed and tagged as a release. It needs git and Perl.
#
#   scripts/prepare-release.sh OWNER/NAME VERSION    sets the address on GitHub, and the version
#   scripts/prepare-release.sh VERSION               sets only the version
#
# See RELEASING.md.
set -euo pipefail
unset CDPATH
cd "$(dirname "$0")/.."
export LC_ALL=C

usage='usage: scripts/prepare-release.sh [OWNER/NAME] VERSION, such as acme/idemproxy 1.2.3'
fail() { echo "prepare-release: $*" >&2; exit 2; }

# edit PROGRAM PATHSPEC... runs a Perl program on the whole text of each tracked file. The program can use the
# exported variables below. This script and the files saved from earlier versions are never edited.
edit() {
	git grep --no-color -Ilz '' -- "${@:2}" :!scripts/prepare-release.sh ':!*/testdata/[0-9].*' |
		xargs -0 perl -0777 -i -MEnv=module,image,version,old_module,old_image,old_version,today -pe "$1"
}

check_arguments() {
	local number='(0|[1-9][0-9]*)' word='[A-Za-z0-9]+'
	[[ $version =~ ^$number\.$number\.$number(-[a-z]+\.$number)?$ ]] || fail "\"$version\" is not a version such as 1.2.3 or 1.2.3-rc.1; $usage"
	[[ $version == [01].* ]] || fail "version $version needs a module path that ends in /v${version%%.*}, which this script doesn't set"
	[ $# = 1 ] || [[ $1 =~ ^$word(-$word)*/$word(([._]|__|-+)$word)*$ && $1 != *.git ]] || fail "\"$1\" is not a GitHub repository's OWNER/NAME; $usage"
}

check_tree() {
	local changes release=${version%-*} old_release=${old_version%-*}
	[ -e .git ] && changes=$(git status --porcelain --untracked-files=normal) || fail 'run this script in a git clone'
	[ -z "$changes" ] || fail $'commit or stash these changes first:\n'"$changes"
	[ -z "$(git tag --list "v$version" "v$release")" ] || fail "$version or its final release is already tagged; choose a later version"
	printf '%s\n' "$old_release" "$release" | sort -CV || fail "$version is older than the current version, $old_version"
	if grep -qx '## Unreleased' CHANGELOG.md; then
		[ "$release" != "$old_version" ] && [ "$version" != "$old_version" ] ||
			fail "CHANGELOG.md has sections for both $old_version and Unreleased; merge them, or choose a later version"
	else
		[ "$release" = "$old_release" ] || fail "CHANGELOG.md doesn't describe $version; add a section named \"## Unreleased\""
	fi
}

# set_first_address runs only once in the life of the project, and can be deleted afterward.
set_first_address() {
	edit 's{"idemproxy/(?=(bench|cmd|internal|test)/|")}{"$module/}g' '*.go'
	edit 's{^(module |replace |\t)\Kidemproxy\b}{$module}gm' '*go.mod'
	# A document marks each notice that nothing is published, and holds the replacement in a comment.
	edit 's{<!-- until published -->\n.*?<!-- once published(?:: nothing -->\n\n|\n(.*?)-->\n)}{$1}gs' '*.md' '*.gotmpl'
	edit 's{github\.com/OWNER/NAME}{$module}g;
		s{ghcr\.io/OWNER/NAME}{$image}g;
		s{(?<![\w/])idemproxy:(local|\Q$old_version\E)}{$image:$old_version}g;
		s{repository(: |` \| `")\Kidemproxy\b}{$image}g;
		s{helm install idemproxy \Kdeploy/helm/idemproxy}{oci://$image/charts/idemproxy --version $old_version}g;
		s{repository: \Kfile://\S*/deploy/helm/idemproxy.*}{oci://$image/charts}g;
		s{^( *pull_policy: never.*|make image( +#.*)?| *image: .*example\.com/idemproxy, tag: .*)\n}{}gm;
		s{^ *runbook\K:}{_url:}gm' README.md docs deploy test/deploy/{compose,docker,kube}
}

change_address() { edit 's{\Q$old_module\E(?![\w-])}{$module}g; s{\Q$old_image\E(?![\w-])}{$image}g' .; }

set_version() {
	edit 's{^const sourceVersion = \K.*}{"$version"}m' cmd/idemproxy/version.go
	edit 's{^(appV|v)ersion: \K.*}{$version}gm' deploy/helm/idemproxy/Chart.yaml
	edit 's{^## \K(Unreleased|\d.*)$}{$version - $today}m' CHANGELOG.md
	edit 's{\Q$old_version\E}{$version}g' docs/installation.md
	edit 's{(\Q$image\E(:|, tag: )|idemproxy(\@v| --version |\n +version: )|\Q$module\E/blob/v)\K\Q$old_version\E}{$version}g' . :!CHANGELOG.md :!docs/installation.md
}

# link_pages turns the paths of pages into URLs, in everything that users read outside the repository.
link_pages() {
	edit 's{^\s*//.*(*SKIP)(*FAIL)|(?<=[ ("])(?=docs/[\w/-]+\.md)}{https://$module/blob/v$version/}gm' cmd internal configs deploy ':!*_test.go' ':!*schema.json'
	edit 's{\]\(\K(\.\./){3}}{https://$module/blob/v$version/}g' deploy/helm/idemproxy/README.md{,.gotmpl}
}

# print_steps must be complete, because set_first_address has deleted the guide's section on the first release.
print_steps() {
	echo "The files now name $module, version $version. Review them with git diff."
	[ "$module" = "$old_module" ] || cat <<-END

		Before you push:
		- Create the public repository https://$module without any files, and make it the remote "origin".
		  Keep the git history, because CI builds the previous version from it.
		- In the repository's settings, allow GitHub Actions, and turn on private vulnerability reporting.
		- Add a ruleset that lets only maintainers create v* tags, and nobody move them.
		- In .github/workflows, pin each action to a commit hash. There and in the Dockerfile, pin each base image to a digest,
		  as in golang:TAG@sha256:DIGEST. Take each value from its publisher yourself.
		- In .goreleaser.yaml, set the maintainer's email address.
	END
	printf '\nCommit the changes:\n  git commit --all --message "release: prepare %s"\n' "$version"
	[ "$module" != idemproxy ] || { echo 'To publish this version, run the script again with OWNER/NAME.'; return; }
	printf '\nUnless you have done so, update the figures and snapshots as RELEASING.md describes. Then publish:\n  git tag v%s\n  git push origin HEAD v%s\n' "$version" "$version"
	[ "$module" = "$old_module" ] || cat <<-END

		GitHub makes new packages private. When the Release workflow has finished, make these public in their settings:
		  $image
		  $image/charts/idemproxy

		The workflows have never run at this address, so publish a candidate such as ${version%-*}-rc.1 first. Only after it has
		passed on GitHub, run scripts/prepare-release.sh ${version%-*}, and commit and tag the result.
	END
}

case $#:${1:-} in
1:-h | 1:--help) echo "$usage" && exit ;;
[12]:*) ;;
*) fail "$usage" ;;
esac
image_of() { tr '[:upper:]' '[:lower:]' <<<"${1/#github.com/ghcr.io}"; }
old_module=$(sed -n 's/^module //p' go.mod) old_version=$(scripts/version.sh | cut -d + -f 1)
module=$old_module version=${!#} today=$(date +%F)
[ $# = 1 ] || module=github.com/$1
old_image=$(image_of "$old_module") image=$(image_of "$module")
export module image version old_module old_image old_version today
check_arguments "$@"
check_tree

trap 'trap "" HUP INT TERM; git checkout --quiet -- . && echo "prepare-release: a step failed, so all files were restored" >&2' EXIT
case $old_module in
"$module") ;;
idemproxy) set_first_address ;;
*) change_address ;;
esac
edit 's{^require \(\n\K[^)]*}{join "", sort split /^/, $&}me' test/deploy/go.mod # as go mod tidy would
set_version
[ "$module" = idemproxy ] || link_pages
trap - EXIT
print_steps
