package release

import (
	"debug/buildinfo"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/deploy/process"
)

// TestNotices compares what scripts/notices.sh names with what the linker wrote into the program.
func TestNotices(t *testing.T) {
	program, err := process.Program(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		t.Fatal(err)
	}
	want := []string{info.GoVersion}
	for _, module := range info.Deps {
		want = append(want, module.Path+" "+module.Version)
	}
	notices := exec.Command(root + "/scripts/notices.sh")
	notices.Stderr = os.Stderr
	out, err := notices.Output()
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, name := range regexp.MustCompile(`(?m)^=+ (.+)$`).FindAllSubmatch(out, -1) {
		got = append(got, string(name[1]))
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the notices name\n%s\nthe program has\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestNoticesRefuse has a program with a module whose licence is not permissive, or missing.
func TestNoticesRefuse(t *testing.T) {
	script, err := os.ReadFile(root + "/scripts/notices.sh")
	if err != nil {
		t.Fatal(err)
	}
	const mit = "Permission is hereby granted, free\nof charge, to any person"
	for licence, complaint := range map[string]string{
		mit:                          "",
		"GNU GENERAL PUBLIC LICENSE": "not known to be permissive",
		mit + "\nCommons Clause":     "not known to be permissive",
		"All rights reserved.":       "not known to be permissive",
		"":                           "has no license",
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{
			"scripts/notices.sh":    string(script),
			"go.mod":                "module m\ngo 1.27\nrequire example.com/other v1.0.0\nreplace example.com/other => ./other\n",
			"cmd/idemproxy/main.go": "package main\nimport _ \"example.com/other\"\nfunc main() {}\n",
			"other/go.mod":          "module example.com/other\n",
			"other/other.go":        "package other\n",
			"other/LICENSE":         licence,
		} {
			if text == "" {
				continue
			}
			file := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(file, []byte(text), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		cmd := exec.Command(dir + "/scripts/notices.sh")
		var said strings.Builder
		cmd.Stderr = &said
		if err := cmd.Run(); (err == nil) != (complaint == "") || !strings.Contains(said.String(), complaint) {
			t.Errorf("licence %q: %v, %q, want %q", licence, err, said.String(), complaint)
		}
	}
}
