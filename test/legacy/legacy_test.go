//go:build linux

package legacy

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

var (
	all     = flag.Bool("all", false, "test all servers")
	program string
)

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(run(m))
}

func run(m *testing.M) int {
	if program = os.Getenv("TEST_PROGRAM"); program != "" || testing.Short() {
		return m.Run()
	}
	dir, err := os.MkdirTemp("", "idemproxy-legacy-")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	program = filepath.Join(dir, "idemproxy")
	if out, err := exec.Command("go", "build", "-o", program, "../../cmd/idemproxy").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "build the program: %v\n%s", err, out)
		return 1
	}
	return m.Run()
}

// In normal running every payment is made once, at the first try, and its retry gets the same response.
func TestServers(t *testing.T) {
	for _, server := range servers {
		t.Run(server.name, func(t *testing.T) {
			if !server.always && !*all {
				t.Skip("only with -all")
			}
			t.Parallel()
			s := server.run(t)
			for _, keepAlive := range []bool{true, false} {
				if !keepAlive && !*all {
					break
				}
				t.Run(fmt.Sprint("keep_alive ", keepAlive), func(t *testing.T) {
					c := newClients(t, s, keepAlive)
					for _, clients := range []int{1, 8} {
						if r := c.pay(clients, 500); r != (result{paid: 500}) {
							t.Errorf("%d clients: %+v, want all paid at the first try", clients, r)
						}
					}
					c.payUnguarded(200)
					if *all {
						restart(t, c, keepAlive)
					}
				})
			}
		})
	}
}

// restart restarts the service under load. That may cost keys, but nothing is paid twice.
func restart(t *testing.T, c *clients, keepAlive bool) {
	s := c.service
	if s.processes[0].restart != 0 {
		r := c.payDuring(func(wait func()) {
			for range 3 {
				s.restart()
				wait()
			}
		})
		t.Logf("graceful restarts: %+v", r)
		if s.graceful && !keepAlive && r.burnt+r.unknown > 0 {
			t.Error("graceful restarts cost keys")
		}
	}
	r := c.payDuring(func(wait func()) {
		s.stop()
		s.start()
		wait()
	})
	t.Logf("stop and start: %+v", r)
}
