package testenv

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
)

// SourceVersion returns the version to publish with a measurement, such as "1.2.3+1a2b3c4d". It is
// the output of scripts/version.sh, except that changes to Markdown files and docs don't count as
// ".dirty", because each measurement rewrites some.
func SourceVersion() (string, error) {
	root, err := Repository()
	if err != nil {
		return "", err
	}
	out, err := exec.Command(filepath.Join(root, "scripts/version.sh")).Output()
	if err != nil {
		return "", fmt.Errorf("run scripts/version.sh: %w", err)
	}
	version := strings.TrimSpace(string(out))
	changes, err := exec.Command("git", "-C", root, "status", "--porcelain", "--", ":!*.md", ":!docs").Output()
	if err == nil && len(changes) == 0 {
		version = strings.TrimSuffix(version, ".dirty")
	}
	return version, nil
}
