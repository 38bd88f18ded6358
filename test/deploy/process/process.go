// Package process has what the tests of this module need of processes that they start.
package process

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

// An Output is what a process prints, to be read while it does. Its zero value is ready.
type Output struct {
	mu   sync.Mutex
	text bytes.Buffer
}

// Write implements io.Writer.
func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

// String is all of it so far.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// Program is idemproxy: the one that TEST_PROGRAM names, or one that is built into dir.
// The test runs in a folder of this module.
func Program(dir string) (string, error) {
	if program := os.Getenv("TEST_PROGRAM"); program != "" {
		return program, nil
	}
	program := filepath.Join(dir, "idemproxy")
	build := exec.Command("go", "-C", "../../..", "build", "-tags", "grpcnotrace", "-o", program, "./cmd/idemproxy")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the program: %w\n%s", err, out)
	}
	return program, nil
}
