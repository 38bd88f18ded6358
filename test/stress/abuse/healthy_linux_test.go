package abuse

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/e2e/harness"
)

// minimumCapacity is the number of clients that a container must admit.
var minimumCapacity = []struct {
	memory                                               int
	store                                                string
	webSockets, longPolls, eventStreams, idleConnections int
}{
	{smallContainer, "memory", 400, 400, 400, 1_600},
	{smallContainer, "redis", 400, 400, 400, 1_600},
	{largeContainer, "memory", 10_000, 10_000, 3_300, 13_000},
}

// A capacityTest counts the clients of one kind that fit in a container.
type capacityTest struct {
	name    string
	kind    func(*crowd, *rawClient) (func() error, error)
	minimum int
	idle    bool // the client has no upstream connection, and the proxy may close it
}

// TestHealthyCapacity generates the capacity table in docs/reference/limits.md.
func TestHealthyCapacity(t *testing.T) {
	for _, want := range minimumCapacity {
		size := formatSize(want.memory)
		t.Run(strings.ReplaceAll(size, " ", "")+"-"+want.store, func(t *testing.T) {
			var cells []string
			tests := []capacityTest{
				{"websockets", (*crowd).webSocket, want.webSockets, false},
				{"polls", (*crowd).longPoll, want.longPolls, false},
				{"sse", (*crowd).eventStream, want.eventStreams, false},
				{"idle", (*crowd).idleConnection, want.idleConnections, true},
			}
			for _, test := range tests {
				t.Run(test.name, func(t *testing.T) {
					var config harness.Config
					if want.store == "redis" {
						config = redisConfig(t, "")
					}
					cells = append(cells, test.run(t, want.memory, config))
				})
			}
			if len(cells) == len(tests) { // -run can leave some out
				capacityTable.writeRow(t, size+" | `"+want.store+"`", strings.Join(cells, " | "))
			}
		})
	}
}

// run adds clients until the first rejection, checks that they all still work, and returns their
// number as a table cell.
func (c capacityTest) run(t *testing.T, memory int, config harness.Config) string {
	most, minimum := c.mostClients(t), c.minimum
	if most < minimum*9/10 {
		t.Fatalf("ulimit -Hn allows only %d of %d clients; raise it to 20000 or more", most, minimum)
	}
	if most < minimum {
		// Test the same number of clients per byte. That is no easier, because the fixed costs stay
		// the same.
		memory, minimum = memory/minimum*most, most
		t.Logf("ulimit -Hn allows only %d of %d clients, so the container has only %d MiB", most, c.minimum, memory/harness.MiB)
	}
	clients, count := newCrowd(t), 0
	scenario{
		Description: c.name, Memory: memory, Config: config, Upstream: clients.ServeHTTP,
		Finish: func() {
			if broken := clients.finish(); c.idle {
				count -= broken.rejected + broken.lost
			} else {
				broken.wantNone(t, "admitted clients")
			}
		},
	}.measure(t, func(p *harness.Proxy) {
		count = clients.fill(p, func(conn *rawClient) (func() error, error) { return c.kind(clients, conn) }, most)
		metrics := p.Metrics(t)
		t.Logf("%d clients were admitted, and are charged %.0f of %.0f MiB", count,
			metrics["idemproxy_client_memory_bytes"]/harness.MiB, metrics["idemproxy_max_client_memory_bytes"]/harness.MiB)
	})
	if count < minimum {
		t.Errorf("%d clients fit, want at least %d", count, minimum)
	}
	if count == most {
		return "at least " + formatCount(count)
	}
	return formatCount(count)
}

// mostClients returns the number of clients at which the test stops. Both the proxy and the test
// need a file descriptor for each client connection and each upstream connection.
func (c capacityTest) mostClients(t *testing.T) int {
	const most, otherFiles = 20_000, 200 // more connections to one address could run out of ports
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	files := int(min(limit.Max, 1<<20)) - otherFiles
	if c.idle {
		return min(files, most)
	}
	return min(files/2, most)
}

// formatCount rounds n down to a multiple of 10, or of 100 from 1,000 on.
func formatCount(n int) string {
	if n < 1000 {
		return fmt.Sprint(n / 10 * 10)
	}
	return fmt.Sprintf("%d,%03d", n/1000, n%1000/100*100)
}
