package release

import (
	"strings"
	"testing"
)

const (
	prepare       = "scripts/prepare-release.sh "
	addUnreleased = `grep -qx '## Unreleased' CHANGELOG.md || perl -0777 -i -pe 's/^(?=## \d)/## Unreleased\n\n/m' CHANGELOG.md; ` + commit
)

// checkout returns a new repository with a copy of the working tree, whose changelog has unreleased
// changes.
func checkout(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	output(t, root, "git -c 'safe.directory=*' ls-files -z --cached --others --exclude-standard | tar -c --null -T - | tar -x --no-same-owner -C '"+dir+"'")
	output(t, dir, "git init --quiet; git config maintenance.auto false; "+addUnreleased)
	return dir
}

// The rehearsal checks that the prepared tree works.
func TestPreparedTreeNamesOnlyPublishedArtifacts(t *testing.T) {
	dir := checkout(t)
	output(t, dir, prepare+"Some-Org/proxy 1.100.0")
	for _, leftover := range []string{
		`idemproxy:local`, `image: idemproxy`, `pull_policy`, `OWNER/NAME`, `published( yet| -->)`, `no public image`, `runbook:`, `"[^"]*see docs/`,
	} {
		if found := output(t, dir, "git grep -E '"+leftover+"' README.md docs deploy cmd internal ':!*/testdata/*' || test $? = 1"); found != "" {
			t.Errorf("the prepared tree still has:\n%s", found)
		}
	}
}

// The script deletes the guide's section that lists these steps.
func TestFirstReleasePrintsRemainingSteps(t *testing.T) {
	steps := output(t, checkout(t), prepare+"Some-Org/proxy 1.100.0-rc.1")
	for _, want := range []string{"ruleset", "commit hash", "Dockerfile", "git tag v1.100.0-rc.1", prepare + "1.100.0,"} {
		if !strings.Contains(steps, want) {
			t.Errorf("want %q in the printed steps:\n%s", want, steps)
		}
	}
}

func TestReleaseNotesAreNewestEntry(t *testing.T) {
	dir := checkout(t)
	const entry = `See the\n[guide](README.md#try-it) and [Go](https://go.dev).\n\n- One\n  item.\n- Another.\n\n`
	output(t, dir, `perl -0777 -i -pe 's{## Unreleased\n\n\K.*?(?=^## )}{`+entry+`}ms' CHANGELOG.md; `+commit+"; "+prepare+"1.100.0-rc.1")
	want := "See the [guide](https://example.com/v1/README.md#try-it) and [Go](https://go.dev).\n\n- One item.\n- Another."
	if got := output(t, dir, "scripts/release-notes.sh https://example.com/v1"); got != want {
		t.Errorf("got notes\n%s\nwant\n%s", got, want)
	}
}

// A prerelease, a move, and a later version must leave no trace except in the changelog.
func TestLaterReleasesEqualFirstOne(t *testing.T) {
	direct, gradual := checkout(t), checkout(t)
	output(t, direct, prepare+"Some-Org/proxy 1.101.0; "+commit)
	for _, step := range []string{
		prepare + "1.100.0", prepare + "first-owner/idemproxy 1.100.0-rc.1", prepare + "1.100.0-rc.2", prepare + "Some-Org/proxy 1.100.0",
		addUnreleased, prepare + "1.101.0",
	} {
		output(t, gradual, step+"; "+commit)
	}
	if diff := output(t, gradual, "git fetch --quiet '"+direct+"'; git diff FETCH_HEAD -- :!CHANGELOG.md"); diff != "" {
		t.Errorf("the trees differ:\n%s", diff)
	}
	if got := output(t, gradual, `grep -Eo '^## (1\.10[01][^ ]*|Unreleased)' CHANGELOG.md`); got != "## 1.101.0\n## 1.100.0" {
		t.Errorf("got these sections in the changelog, want one for each final release:\n%s", got)
	}
}

func TestPrepareRejectsBadInput(t *testing.T) {
	dir := checkout(t)
	output(t, dir, prepare+"1.100.0; "+commit)
	for _, step := range []struct{ before, arguments, want string }{
		{"", "", "usage:"},
		{"", "a/b 1.100.0 more", "usage:"},
		{"", "a/b", "is not a version"},
		{"", "a/b v1.100.0", "is not a version"},
		{"", "a/b 2.0.0", "ends in /v2"},
		{"", "github.com/a/b 1.100.0", "is not a GitHub repository"},
		{"", "a/b.git 1.100.0", "is not a GitHub repository"},
		{"", "'a/b}' 1.100.0", "is not a GitHub repository"},
		{"", "a/b 1.9.0", "is older than"},
		{"", "a/b 1.101.0", "add a section"},
		{addUnreleased, "a/b 1.100.0", "merge them"},
		{"git tag v1.101.0", "a/b 1.101.0-rc.1", "already tagged"},
		{"git rm --quiet docs/installation.md; " + commit, "a/b 1.102.0", "all files were restored"},
		{"touch new", "a/b 1.102.0", "commit or stash"},
		{"rm new; echo >>README.md", "a/b 1.102.0", "commit or stash"},
	} {
		const state = "git status --porcelain; git diff"
		output(t, dir, step.before)
		before := output(t, dir, state)
		if got := output(t, dir, "! "+prepare+step.arguments); !strings.Contains(got, step.want) {
			t.Errorf("%s: got %q, want %q", step.arguments, got, step.want)
		}
		if output(t, dir, state) != before {
			t.Fatalf("%s: the script changed files", step.arguments)
		}
	}
}
