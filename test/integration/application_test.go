package integration

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// These tests crash a third-party application, json-server, and then the proxy in front of it.
// json-server creates a new item for every POST, and writes its database file atomically before it
// responds.

// applicationDir is where scripts/test.sh installs json-server and the other npm packages.
const applicationDir = "../../.cache/application"

// serveScript runs json-server like its own command does, but listens only on the loopback address.
// The command ignores --host.
const serveScript = `
import { createApp } from "json-server/lib/app.js";
import { Low } from "lowdb";
import { JSONFile } from "lowdb/node";

const db = new Low(new JSONFile(process.env.DATABASE), {});
await db.read();
createApp(db).listen(Number(process.env.PORT), undefined, "127.0.0.1");
`

// inFlight is the number of requests that each crash interrupts. Half of them have been executed.
const inFlight = 30

// An order is a client's request to create an item with a unique reference.
type order struct {
	ref      string
	executed bool // whether the application executed the request before the crash
}

func (o order) request() harness.Request {
	return harness.Request{
		Target: "/orders", Key: "key-of-" + o.ref, Header: []string{"Content-Type: application/json"},
		Body: fmt.Sprintf(`{"ref":%q,"amount":1999}`, o.ref),
	}
}

// An item is an order as json-server stores it.
type item struct{ ID, Ref string }

// A shop is json-server behind a proxy. A shim between the two keeps requests in flight.
type shop struct {
	t              *testing.T
	proxy          *harness.Proxy
	app            *testenv.Process
	addr, database string
	delivered      []item // the items that clients have received

	dropReplies, dropRequests atomic.Bool
	dropped                   atomic.Int32 // POST requests that the shim has dropped
}

// startShop starts json-server and a proxy whose route has the given additional settings.
func startShop(t *testing.T, settings string) *shop {
	testenv.RequireProgram(t, "node")
	if _, err := os.Stat(applicationDir + "/node_modules/json-server"); err != nil {
		testenv.Unavailable(t, "json-server is not installed; make test SUITE=integration installs it: %v", err)
	}
	s := &shop{t: t, addr: testenv.FreeAddr(), database: filepath.Join(t.TempDir(), "db.json")}
	harness.WriteFile(t, s.database, `{"orders": []}`)
	s.startApp()

	shim := testenv.NewShim(s.addr)
	shim.OnReply = func([]byte) bool { return !s.dropReplies.Load() }
	shim.OnRequest = func(data []byte) bool {
		drop := s.dropRequests.Load()
		if drop && bytes.HasPrefix(data, []byte("POST ")) {
			s.dropped.Add(1)
		}
		return !drop
	}
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shim.Close)

	s.proxy = harness.Start(t, harness.Config{
		Store: harness.RedisStore(t), UpstreamURL: "http://" + shim.Addr(),
		Routes: fmt.Sprintf("  - {name: orders, path: /orders, methods: [POST], lease: %s, response_timeout: 15s, reference: {json: /ref}, %s}",
			harness.ShortLease, settings),
	})
	return s
}

func (s *shop) startApp() {
	cmd := exec.Command("node", "--input-type=module", "--eval", serveScript)
	cmd.Dir = applicationDir
	cmd.Env = append(os.Environ(), "NODE_ENV=development", "DATABASE="+s.database, "PORT="+strconv.Itoa(testenv.Port(s.addr)))
	s.app = testenv.StartProcess(s.t, cmd, testenv.Listens(s.addr))
}

// items returns the contents of the database file.
func (s *shop) items() []item {
	var db struct{ Orders []item }
	data, err := os.ReadFile(s.database)
	if err == nil {
		err = json.Unmarshal(data, &db)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return db.Orders
}

// crashes kills the application and then the proxy, each with requests in flight. After each
// restart, it calls recoverOrders with the interrupted orders and then checks the database.
func (s *shop) crashes(recoverOrders func([]order)) {
	recoverOrders(s.interrupt("app", s.app.Kill, s.startApp))
	s.wantEachOrderOnce()
	recoverOrders(s.interrupt("proxy", s.proxy.Kill, s.proxy.Relaunch))
	s.wantEachOrderOnce()
}

// interrupt sends inFlight orders and calls kill and restart once the proxy has forwarded all of
// them. The first half are in the database by then, and the second half never reach the
// application.
func (s *shop) interrupt(name string, kill, restart func()) (orders []order) {
	var pending []harness.Pending
	sendHalf := func(executed bool) {
		for range inFlight / 2 {
			o := order{ref: fmt.Sprintf("%s-%02d", name, len(orders)), executed: executed}
			orders, pending = append(orders, o), append(pending, s.proxy.SendAsync(o.request()))
		}
	}
	want := len(s.items()) + inFlight/2
	s.dropReplies.Store(true)
	sendHalf(true)
	harness.Eventually(s.t, "half of the orders are in the database", func() bool { return len(s.items()) == want })
	s.dropped.Store(0)
	s.dropRequests.Store(true)
	sendHalf(false)
	harness.Eventually(s.t, "the other half is forwarded", func() bool { return s.dropped.Load() == inFlight/2 })

	kill()
	s.dropReplies.Store(false)
	s.dropRequests.Store(false)
	restart()
	for i, p := range pending {
		got := harness.Receive(s.t, "the end of an interrupted request", p)
		if got.Err != nil || got.Response.Status >= 500 {
			continue
		}
		// The proxy makes its own lookup if the application is back soon enough.
		if !orders[i].executed || got.Response.Get("X-Idempotent-Reconciled") != "true" {
			s.t.Fatalf("%s: got %s, want a failure, or a reconciled response to an executed order", orders[i].ref, got.Response)
		}
	}
	if n := len(s.items()); n != want {
		s.t.Fatalf("got %d items after the crash, want %d", n, want)
	}
	return orders
}

// retry sends an order until the proxy stops asking for another retry.
func (s *shop) retry(o order) (res *harness.Response) {
	s.t.Helper()
	if !harness.Poll(func() bool {
		res = s.proxy.Send(s.t, o.request())
		return res.Get("X-Should-Retry") != "true"
	}) {
		s.t.Fatalf("%s: still getting %s", o.ref, res)
	}
	return res
}

// wantCreated retries an order and checks that the client gets its item, and that the response is a
// replay only if the order had been executed.
func (s *shop) wantCreated(o order) *harness.Response {
	s.t.Helper()
	res := s.retry(o)
	var got item
	if err := json.Unmarshal(res.Body, &got); err != nil || res.Status != 201 || got.Ref != o.ref {
		s.t.Fatalf("%s: got %s, want 201 and the order", o.ref, res)
	}
	if replay := res.Get(harness.ReplayHeader) == "true"; replay != o.executed {
		s.t.Errorf("%s: got replay = %t, want %t", o.ref, replay, o.executed)
	}
	s.delivered = append(s.delivered, got)
	return res
}

// wantEachOrderOnce checks that the database holds exactly the items that clients have received.
func (s *shop) wantEachOrderOnce() {
	s.t.Helper()
	byRef := func(a, b item) int { return strings.Compare(a.Ref, b.Ref) }
	got, want := slices.SortedFunc(slices.Values(s.items()), byRef), slices.SortedFunc(slices.Values(s.delivered), byRef)
	if !slices.Equal(got, want) {
		s.t.Fatalf("the database has %d items:\n%v\nclients received %d:\n%v", len(got), got, len(want), want)
	}
}

// With reconcile, the clients of executed orders recover from both crashes by retrying. The other
// orders stay held, and only they need an operator.
func TestApplicationCrashesAreReconciled(t *testing.T) {
	t.Parallel()
	s := startShop(t, `on_unknown_outcome: reconcile, reconcile: {url: "/orders?ref={reference}", match: /ref, status: 201}`)
	s.crashes(func(orders []order) {
		executed, lost := orders[:inFlight/2], orders[inFlight/2:]
		for _, o := range executed {
			if res := s.wantCreated(o); res.Get("X-Idempotent-Reconciled") != "true" {
				t.Errorf("%s: got %s, want a reconciled response", o.ref, res)
			}
		}
		harness.Eventually(t, "the last lease expires", func() bool { return len(s.exportUnknown()) == 1+len(lost) })
		for _, o := range lost {
			s.proxy.Send(t, o.request()).WantRejected(t, 409, "outcome_unknown")
		}
		s.followRunbook(len(lost))
		for _, o := range lost {
			s.wantCreated(o)
		}
	})
}

// With hold, an operator reaches the same result by following
// docs/operations/unknown-outcomes.md. The operator knows only what the export and the application
// report.
func TestApplicationCrashesAreResolvedByRunbook(t *testing.T) {
	t.Parallel()
	s := startShop(t, "on_unknown_outcome: hold")
	s.crashes(func(orders []order) {
		for _, o := range orders {
			s.retry(o).WantRejected(t, 409, "outcome_unknown")
		}
		s.followRunbook(inFlight)
		for _, o := range orders {
			s.wantCreated(o)
		}
	})
}

// keys runs an "idemproxy keys" command and returns its standard output.
func (s *shop) keys(args ...string) string {
	s.t.Helper()
	exit, stdout, stderr := harness.Run(s.t, slices.Concat([]string{"keys"}, args, []string{"-c", s.proxy.ConfigFile})...)
	if exit != 0 {
		s.t.Fatalf("keys %q: exit code %d\n%s%s", args, exit, stdout, stderr)
	}
	return stdout
}

// exportUnknown returns the CSV export of the unknown outcomes, including its header row.
func (s *shop) exportUnknown() [][]string {
	rows, err := csv.NewReader(strings.NewReader(s.keys("list", "--state", "unknown", "--csv"))).ReadAll()
	if err != nil {
		s.t.Fatal(err)
	}
	return rows
}

// followRunbook exports the unknown outcomes, looks up each reference in the application, and
// imports the results.
func (s *shop) followRunbook(keys int) {
	rows := s.exportUnknown()
	if len(rows) != 1+keys {
		s.t.Fatalf("got %d rows, want a header and %d keys: %q", len(rows), keys, rows)
	}
	for _, row := range rows[1:] {
		cell := func(column string) *string { return &row[slices.Index(rows[0], column)] }
		if found := s.lookUp(*cell("reference")); len(found) == 0 {
			*cell("outcome") = "not-executed"
		} else {
			*cell("outcome"), *cell("response_status") = "executed", "201"
			*cell("response_headers"), *cell("response_body") = "Content-Type: application/json", string(found[0])
		}
	}
	var edited strings.Builder
	if err := csv.NewWriter(&edited).WriteAll(rows); err != nil {
		s.t.Fatal(err)
	}
	file := filepath.Join(s.t.TempDir(), "unknown.csv")
	harness.WriteFile(s.t, file, edited.String())
	s.keys("resolve", "--from-file", file, "--dry-run")
	s.keys("resolve", "--from-file", file)
}

// lookUp queries the application directly for the items with the given reference.
func (s *shop) lookUp(ref string) (found []json.RawMessage) {
	res, err := harness.RoundTrip(s.addr, harness.Request{Method: "GET", Target: "/orders?ref=" + url.QueryEscape(ref)})
	if err == nil {
		err = json.Unmarshal(res.Body, &found)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return found
}
