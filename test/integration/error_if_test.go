package integration

import (
	"context"
	"encoding/csv"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// These tests follow docs/guides/protocols.md.

// ordersScript serves one operation with both Apollo Server and jayson. The operation commits an
// order, and then reads it back under a shared advisory lock. A test that holds that lock can
// therefore stop the database between the two.
const ordersScript = `
import http from "node:http";
import { ApolloServer, HeaderMap } from "@apollo/server";
import jayson from "jayson/promise/index.js";
import pg from "pg";

const pool = new pg.Pool({ connectionString: process.env.DATABASE, max: 40 });
pool.on("error", () => {});
async function order(reference) {
  await pool.query("INSERT INTO orders VALUES ($1)", [reference]);
  await pool.query("SELECT pg_advisory_xact_lock_shared(1)");
  return reference;
}

const apollo = new ApolloServer({
  typeDefs: "type Query { ping: String } type Mutation { order(reference: String!): String }",
  resolvers: { Mutation: { order: (_, { reference }) => order(reference) } },
});
await apollo.start();
const rpc = jayson.Server({ order: ({ reference }) => order(reference) });

http.createServer(async (req, res) => {
  if (req.url === "/health") return pool.query("SELECT 1").then(() => res.end(), () => res.writeHead(503).end());
  if (req.method !== "POST") return res.writeHead(404).end();
  let text = "";
  for await (const chunk of req) text += chunk;
  if (req.url === "/rpc") return rpc.call(text, (error, result) => res.end(JSON.stringify(error || result)));
  const answer = await apollo.executeHTTPGraphQLRequest({
    httpGraphQLRequest: { method: "POST", headers: new HeaderMap(Object.entries(req.headers)), search: "", body: JSON.parse(text) },
    context: async () => ({}),
  });
  res.writeHead(answer.status || 200, Object.fromEntries(answer.headers)).end(answer.body.string);
}).listen(Number(process.env.PORT), "127.0.0.1");
`

// recipe returns a route for the protocol, with the condition from the guide's table.
func recipe(t *testing.T, protocol string) string {
	t.Helper()
	const guide = "docs/guides/protocols.md"
	conditions := find(t, guide, "\n\\| "+protocol+" \\| `\\[(.*?)\\]`")
	route := withoutErrorIf(find(t, guide, "(?s)\nroutes:\n(.*?)```"))
	switch protocol {
	case "GraphQL":
		route = strings.NewReplacer("rpc", "graphql", "/params/", "/variables/").Replace(route)
	case "gRPC":
		route = find(t, guide, "(?s)## gRPC\n.*?\nroutes:\n(.*?)```")
		for _, code := range regexp.MustCompile(`\d+`).FindAllString(find(t, guide, "Add the same condition for (.*)"), -1) {
			conditions += ", {header: grpc-status, equals: " + code + "}"
		}
	}
	return route + "    error_if: [" + conditions + "]\n"
}

// withoutErrorIf removes error_if, which is the last setting of each recipe.
func withoutErrorIf(route string) string {
	route, _, _ = strings.Cut(route, "    error_if:")
	return route
}

// An orderService is ordersScript with its database and its proxy.
type orderService struct {
	t        *testing.T
	database *testenv.PostgresServer
	proxy    *harness.Proxy
	target   string
	body     string // with %q for the reference
}

func (s *orderService) start(routes string) {
	testenv.RequireProgram(s.t, "node")
	if _, err := os.Stat(applicationDir + "/node_modules/jayson"); err != nil {
		testenv.Unavailable(s.t, "jayson is not installed; make test SUITE=integration installs it: %v", err)
	}
	s.database = testenv.StartPostgres(s.t)
	s.database.Exec("CREATE TABLE orders (reference text)")
	addr := testenv.FreeAddr()
	cmd := exec.Command("node", "--input-type=module", "--eval", ordersScript)
	cmd.Dir = applicationDir
	cmd.Env = append(os.Environ(), "DATABASE="+s.database.URL(), "PORT="+strconv.Itoa(testenv.Port(addr)))
	testenv.StartProcess(s.t, cmd, testenv.Listens(addr))
	s.proxy = harness.Start(s.t, harness.Config{
		Store: harness.RedisStore(s.t), UpstreamURL: "http://" + addr, Upstream: "health_path: /health",
		OutageTimeout: harness.Patient, Routes: routes,
	})
}

// send sends order n. Its retries are identical.
func (s *orderService) send(n int) harness.Pending {
	reference := fmt.Sprint("order-", n)
	return s.proxy.SendAsync(harness.Request{
		Target: s.target, Key: "key-of-" + reference, Header: []string{"Content-Type: application/json"}, Body: fmt.Sprintf(s.body, reference),
	})
}

// The orders of an outage, by their numbers.
const (
	committedOrders = 10                   // are committed, but fail afterward
	stoppedOrders   = committedOrders + 10 // the next ones are running when the database stops
	allOrders       = stoppedOrders + 60   // the rest arrive during the outage
)

// outage stops the database under the orders, and returns once it is back and all are answered.
func (s *orderService) outage() {
	t := s.t
	s.send(-1).Wait(t).WantFresh(t, 200)
	s.proxy.AwaitHealthPath(t)
	s.database.Exec("DELETE FROM orders")

	conn, err := pgx.Connect(t.Context(), s.database.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	var pending []harness.Pending
	blockUntil := func(orders int, lock string) {
		if _, err := conn.Exec(t.Context(), lock); err != nil {
			t.Fatal(err)
		}
		for len(pending) < orders {
			pending = append(pending, s.send(len(pending)))
		}
		harness.Eventually(t, "the orders are blocked", func() bool {
			return s.database.Query("SELECT count(*) FROM pg_locks WHERE NOT granted") == int64(orders)
		})
	}
	blockUntil(committedOrders, "SELECT pg_advisory_lock(1)")
	blockUntil(stoppedOrders, "BEGIN; LOCK TABLE orders")
	s.database.Kill()
	for _, p := range pending {
		p.Wait(t).WantFresh(t, 200)
	}

	// Until a probe has failed, further orders fail too.
	pending = nil
	for n := stoppedOrders; n < allOrders; n++ {
		p, waiting := s.send(n), s.proxy.Waiting(t, "upstream")
		harness.Eventually(t, "the order fails or waits", func() bool { return len(p) > 0 || s.proxy.Waiting(t, "upstream") >= max(waiting, 1) })
		pending = append(pending, p)
	}
	s.database.Restart()
	for _, p := range pending {
		p.Wait(t).WantFresh(t, 200)
	}
}

// retryAll retries each order that has not succeeded. It returns how many orders the database then
// has never and more than once.
func (s *orderService) retryAll() (lost, duplicated int) {
	for n := range allOrders {
		s.send(n).Wait(s.t)
		switch rows := s.rows(fmt.Sprint("order-", n)); {
		case rows == 0:
			lost++
		case rows > 1:
			duplicated++
		}
	}
	s.t.Logf("of %d orders, %d never ran and %d ran twice", allOrders, lost, duplicated)
	return lost, duplicated
}

func (s *orderService) rows(reference string) int64 {
	return s.database.Query("SELECT count(*) FROM orders WHERE reference = $1", reference)
}

// listFailed returns the rows of the export, after its header.
func (s *orderService) listFailed() (header []string, rows [][]string) {
	_, out, _ := harness.Run(s.t, "keys", "list", "-c", s.proxy.ConfigFile, "--failed", "--since", "1h", "--csv")
	all, err := csv.NewReader(strings.NewReader(out)).ReadAll()
	if err != nil || len(all) == 0 {
		s.t.Fatalf("got the export %q: %v", out, err)
	}
	return all[0], all[1:]
}

// resolve checks each row of an export in the database, and imports the answers.
func (s *orderService) resolve(header []string, rows [][]string) {
	for _, row := range rows {
		row[slices.Index(header, "outcome")] = "not-executed"
		if s.rows(row[slices.Index(header, "reference")]) > 0 {
			row[slices.Index(header, "outcome")] = "executed"
		}
	}
	var file strings.Builder
	if err := csv.NewWriter(&file).WriteAll(append([][]string{header}, rows...)); err != nil {
		s.t.Fatal(err)
	}
	cmd := harness.Command("keys", "resolve", "-c", s.proxy.ConfigFile, "--from-file", "-")
	cmd.Stdin = strings.NewReader(file.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("keys resolve: %v\n%s", err, out)
	}
}

func TestDatabaseOutageBehindErrorsIn200(t *testing.T) {
	t.Parallel()
	for protocol, service := range map[string]orderService{
		"JSON-RPC": {target: "/rpc", body: `{"jsonrpc": "2.0", "id": 1, "method": "order", "params": {"reference": %q}}`},
		"GraphQL": {
			target: "/graphql",
			body:   `{"query": "mutation($reference: String!) { order(reference: $reference) }", "variables": {"reference": %q}}`,
		},
	} {
		run := func(name string, edit func(route string) string, check func(*testing.T, *orderService)) {
			t.Run(protocol+"/"+name, func(t *testing.T) {
				s := service
				s.t = t
				s.start(edit(recipe(t, protocol)))
				s.outage()
				check(t, &s)
			})
		}
		run("empty error_if", strings.NewReplacer("error_if:", "error_if: [] #").Replace, func(t *testing.T, s *orderService) {
			lost, duplicated := s.retryAll()
			if _, listed := s.listFailed(); lost != allOrders-committedOrders || duplicated+len(listed) != 0 {
				t.Errorf("%d orders are listed; want every uncommitted order lost and none listed", len(listed))
			}
		})
		wantListed := func(t *testing.T, s *orderService) {
			lost, duplicated := s.retryAll()
			header, listed := s.listFailed()
			if len(listed) != lost+committedOrders || duplicated != 0 || lost > allOrders/2 {
				t.Fatalf("%d orders are listed; want all that failed, and most orders to have waited", len(listed))
			}
			s.resolve(header, listed)
			if lost, duplicated := s.retryAll(); lost+duplicated != 0 {
				t.Error("want each order exactly once after the import")
			}
		}
		atLeastOnce := func(route string) string { return route + "    on_unknown_outcome: at-least-once\n" }
		run("default", withoutErrorIf, wantListed)
		run("at most once", strings.Clone, wantListed)
		run("at least once", atLeastOnce, func(t *testing.T, s *orderService) {
			lost, duplicated := s.retryAll()
			if _, listed := s.listFailed(); lost+len(listed) != 0 || duplicated != committedOrders {
				t.Errorf("%d orders are listed; want none listed or lost, and only the committed ones twice", len(listed))
			}
		})
	}
}

func TestGRPCServerErrors(t *testing.T) {
	t.Parallel()
	route := recipe(t, "gRPC")
	t.Run("recipe", func(t *testing.T) { testGRPCServerErrors(t, route, true) })
	t.Run("default", func(t *testing.T) { testGRPCServerErrors(t, withoutErrorIf(route), true) })
	t.Run("default, without a message", func(t *testing.T) { testGRPCServerErrors(t, withoutErrorIf(route), false) })
}

// The service answers each call with the code that its reference names. It also serves its health
// path on the gRPC port.
func testGRPCServerErrors(t *testing.T, route string, sendsMessage bool) {
	var executions atomic.Int64
	calls := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		code, _ := strconv.Atoi(metadata.ValueFromIncomingContext(stream.Context(), "x-order")[0])
		executions.Add(1)
		if sendsMessage || codes.Code(code) == codes.OK { // the code is then in the trailers
			if err := stream.SendMsg(new(emptypb.Empty)); err != nil {
				return err
			}
		}
		return status.Error(codes.Code(code), "failed")
	}))
	mux := http.NewServeMux()
	mux.Handle("POST /", calls)
	mux.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	l := harness.Listen(t)
	server := &http.Server{Handler: mux, Protocols: new(http.Protocols), ReadHeaderTimeout: harness.Timeout}
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStore(t), UpstreamURL: "h2c://" + l.Addr().String(), Upstream: "health_path: /health", Routes: route,
	})
	conn, err := grpc.NewClient("passthrough:///"+p.Addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	var clients errgroup.Group
	for code := range codes.Unauthenticated {
		clients.Go(func() error {
			ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey(), "x-order", strconv.Itoa(int(code)))
			if err := conn.Invoke(ctx, "/shop.Till/Pay", new(emptypb.Empty), new(emptypb.Empty)); status.Code(err) != code {
				return fmt.Errorf("got %w, want %v", err, code)
			}
			_ = conn.Invoke(ctx, "/shop.Till/Pay", new(emptypb.Empty), new(emptypb.Empty)) // only its execution matters
			return nil
		})
	}
	if err := clients.Wait(); err != nil {
		t.Fatal(err)
	}
	if got := executions.Load(); got != int64(codes.Unauthenticated) {
		t.Errorf("got %d executions, want one for each of the %d codes", got, codes.Unauthenticated)
	}
	p.AwaitHealthPath(t)
	header, rows := (&orderService{t: t, proxy: p}).listFailed()
	var listed []string
	for _, row := range rows {
		listed = append(listed, row[slices.Index(header, "reference")])
	}
	if slices.Sort(listed); !slices.Equal(listed, []string{"13", "14", "15", "2", "4", "8"}) {
		t.Errorf("got the failed calls %q, want those with the codes 2, 4, 8, 13, 14, and 15", listed)
	}
}
