package filestore_test

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/filestore"
)

// writerPathEnv is the environment variable that turns the test binary into a helper process. The
// helper writes to the named file and prints each acknowledged change to standard output.
const writerPathEnv = "TEST_FILE_WRITER"

func TestMain(m *testing.M) {
	if path := os.Getenv(writerPathEnv); path != "" {
		writeForever(path)
	}
	os.Exit(m.Run())
}

func writeForever(path string) {
	s, err := filestore.Open(filestore.Config{Path: path}, time.Minute)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	for range 16 {
		go func() {
			for {
				id, c := newID(), newClaim()
				if _, _, err := s.Swap(context.Background(), id, driver.Version{}, c); err != nil {
					continue
				}
				fmt.Println("claimed", id)
				record := driver.Entry{State: driver.Recorded, TTL: time.Hour, Data: []byte(id)}
				if _, _, err := s.Swap(context.Background(), id, c.Version(), record); err == nil {
					fmt.Println("recorded", id)
				}
			}
		}()
	}
	select {}
}

// SIGKILL during concurrent writes loses no acknowledged change.
func TestKill(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	// true if the record was acknowledged, false if only the claim was
	acked := map[driver.ID]bool{}
	for range 3 {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), writerPathEnv+"="+path)
		cmd.Stderr = os.Stderr
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		lines := bufio.NewScanner(out)
		for n := 0; lines.Scan(); n++ {
			if words := strings.Fields(lines.Text()); len(words) == 2 && len(words[1]) == len(newID()) {
				acked[driver.ID(words[1])] = acked[driver.ID(words[1])] || words[0] == "recorded"
			}
			if n == 300 {
				must(t, cmd.Process.Kill())
			}
		}
		_ = cmd.Wait()
	}
	s := open(t, path, 0)
	records := 0
	for id, recorded := range acked {
		e, err := s.Get(t.Context(), id)
		must(t, err)
		switch {
		case e.State == driver.Recorded && string(e.Data) == string(id):
			records++
		case recorded || e.State != driver.Claimed:
			t.Errorf("%s was acknowledged (recorded: %v), but has state %d", id, recorded, e.State)
		}
	}
	if len(acked) < 300 || records == 0 {
		t.Errorf("got %d acknowledged IDs and %d records, want at least 300 and 1", len(acked), records)
	}
}
