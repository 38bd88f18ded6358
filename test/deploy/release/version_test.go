package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const commit = "git add --all; git -c user.name=test -c user.email=test@localhost commit --quiet --allow-empty --message test"

// output runs a shell command in dir and returns what it prints.
func output(t *testing.T, dir, command string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", command)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
	return strings.TrimSpace(string(out))
}

// releaseVersion returns the version of the source, without build metadata.
func releaseVersion(t *testing.T) string {
	t.Helper()
	version, _, _ := strings.Cut(output(t, root, "scripts/version.sh"), "+")
	return version
}

func TestFilesNameTheReleaseVersion(t *testing.T) {
	const image = `(?:idemproxy|ghcr\.io/[\w./-]+):(\d+\.[\w.-]*)`
	want := releaseVersion(t)
	for name, pattern := range map[string]string{
		"CHANGELOG.md":                                 `(?s)\A.*?\n## (\d\S*) - \d{4}-\d\d-\d\d\n`, // the newest section
		"deploy/helm/idemproxy/Chart.yaml":             `(?m)^(?:appV|v)ersion: (\S+)`,
		"deploy/helm/idemproxy/README.md.gotmpl":       `(?:tag:|--version) (\d[\w.-]*)`,
		"deploy/helm/examples/shop/values.yaml":        `tag: (\d[\w.-]*)`,
		"deploy/kubernetes/example/sidecar-patch.yaml": image,
		"deploy/kubernetes/example/shop.yaml":          image,
		"docs/guides/kubernetes.md":                    `(?:idemproxy:|ghcr\.io/[\w./-]+:|tag: |version: )(\d[\w.-]*)`,
		"docs/installation.md":                         `(\d+\.\d+\.\d+(?:-[a-z]+\.\d+)*)`,
		"test/deploy/kube/adoption_test.go":            image,
	} {
		text, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		matches := regexp.MustCompile(pattern).FindAllSubmatch(text, -1)
		if len(matches) == 0 {
			t.Errorf("%s names no version", name)
		}
		for _, m := range matches {
			if got := string(m[1]); got != want {
				t.Errorf("%s names version %s, but cmd/idemproxy/version.go has %s", name, got, want)
			}
		}
	}
}

func TestVersionScript(t *testing.T) {
	release, parent := releaseVersion(t), t.TempDir()
	dir := filepath.Join(parent, "source")
	output(t, root, "mkdir '"+dir+"'; tar -c scripts/version.sh cmd/idemproxy/version.go | tar -x --no-same-owner -C '"+dir+"'")
	for _, step := range []struct{ command, want string }{
		{"true", "+unknown"},
		{"cd ..; git init --quiet; " + commit, "+unknown"}, // vendored into another repository
		{"git init --quiet; " + commit, "+COMMIT"},
		{"git tag v0.0.1", "+COMMIT"},
		{"git tag v" + release, ""},
		{"touch new", "+COMMIT.dirty"},
		{commit, "+COMMIT"},
	} {
		output(t, dir, step.command)
		want := release + strings.Replace(step.want, "COMMIT", output(t, dir, "git rev-parse HEAD 2>/dev/null | cut -c -8"), 1)
		if got := output(t, dir, "scripts/version.sh"); got != want {
			t.Errorf("after %s: got %s, want %s", step.command, got, want)
		}
	}
}
