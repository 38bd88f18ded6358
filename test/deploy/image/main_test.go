package image

import (
	"fmt"
	"os"
	"testing"
)

// scratch is a directory shared by all tests and accessible to other users.
var scratch string

func TestMain(m *testing.M) {
	maybeConfine()
	os.Exit(run(m))
}

func run(m *testing.M) int {
	var err error
	if scratch, err = os.MkdirTemp("/tmp", "idemproxy-image-"); err == nil {
		err = os.Chmod(scratch, 0o755)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(scratch)
	return m.Run()
}
