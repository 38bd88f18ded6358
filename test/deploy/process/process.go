// Package process provides helpers for tests that start processes.
package process

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

// An Output collects a process's output. It is safe for concurrent use, and its zero value is ready
// to use.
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

// String returns the output so far.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// Program returns the path of the idemproxy binary. It uses TEST_PROGRAM if set, and otherwise
// builds the binary in dir. The working directory must be a direct subdirectory of this module.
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
