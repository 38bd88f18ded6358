package stores

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// These tests simulate servers that hide or edit INFO. planned_failover_test.go has their
// failovers.

// withoutInfo holds the Redis settings for the user that addUserWithoutInfo creates.
const withoutInfo = "username: limited, password: password-of-limited, eviction_policy: noeviction"

func addUserWithoutInfo(servers ...*testenv.RedisServer) {
	for _, s := range servers {
		s.Do("acl", "setuser", "limited", "on", ">password-of-limited", "~*", "+@all", "-info", "-config")
	}
}

// infoReply matches the beginning of a reply to INFO, and captures its length.
var infoReply = regexp.MustCompile(`\$(\d+)\r\n# Server\r\n`)

// replaceInfoReply returns a rewriter for startRewritingRelay. The function replace gets the text
// of INFO, and returns a raw reply.
func replaceInfoReply(replace func(info string) string) func(request, reply []byte) []byte {
	return func(_, replies []byte) (rewritten []byte) {
		for { // a batch can contain INFO more than once
			match := infoReply.FindSubmatchIndex(replies)
			if match == nil {
				return append(rewritten, replies...)
			}
			length, _ := strconv.Atoi(string(replies[match[2]:match[3]]))
			start := match[3] + len("\r\n")
			end := start + length
			rewritten = append(rewritten, replies[:match[0]]...)
			rewritten = append(rewritten, replace(string(replies[start:end]))...)
			replies = replies[end:]
		}
	}
}

// startInfoEditor returns the address of a relay to Redis that edits the text of INFO.
func startInfoEditor(t *testing.T, redis string, edit func(info string) string) string {
	t.Helper()
	return startRewritingRelay(t, redis, replaceInfoReply(func(info string) string {
		info = edit(info)
		return fmt.Sprintf("$%d\r\n%s", len(info), info)
	}))
}

// replaceLines returns an edit that replaces the lines of INFO whose names match a pattern.
func replaceLines(names, replacement string) func(info string) string {
	lines := regexp.MustCompile(`(?m)^(` + names + `):.*\n`)
	return func(info string) string { return lines.ReplaceAllString(info, replacement) }
}

// listPlaceholder lists one replica without an address, whether or not there is one. Azure Managed
// Redis is reported to do that.
func listPlaceholder(info string) string {
	const placeholder = "connected_slaves:1\r\nslave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0\r\n"
	return replaceLines(`connected_slaves`, placeholder)(replaceLines(`slave\d|master_replid2?`, "")(info))
}

// payAndReplay makes n payments through a new proxy, and checks that each runs once.
func payAndReplay(t *testing.T, s harness.Store, n int) *harness.Proxy {
	t.Helper()
	up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
	for _, r := range newPayments(n) {
		p.SendAndReplay(t, r, 201)
	}
	up.WantExecutions(t, n)
	return p
}

func TestHiddenReplicasWithoutWaitAreReported(t *testing.T) {
	t.Parallel()
	set := startReplicaSet(t, 1)
	addUserWithoutInfo(set[0])
	s := harness.RedisStoreAt(set[0].Addr(), harness.StoreTimeout, withoutInfo)
	const warning = "it rejects the WAIT command"
	if _, output := runStoreCheck(t, s); strings.Contains(output, warning) {
		t.Errorf("got a warning although WAIT is allowed:\n%s", output)
	}

	set[0].Do("acl", "setuser", "limited", "-wait")
	if _, output := runStoreCheck(t, s); !strings.Contains(strings.Join(strings.Fields(output), " "), warning) {
		t.Fatalf("want the warning %q, got:\n%s", warning, output)
	}
	payAndReplay(t, s, 5).AwaitLog(t, `"level":"warn"`, warning, "+wait")
}

// The proxy replaces its connections in vain, and then continues without the replica.
func TestDeadHiddenReplicaRejectsNothing(t *testing.T) {
	t.Parallel()
	set := startReplicaSet(t, 1)
	set.awaitSync(t, set[0])
	addUserWithoutInfo(set[0])
	s := harness.RedisStoreAt(set[0].Addr(), harness.DefaultTimeout, withoutInfo)
	up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
	failed := harness.PayDuring(t, p.Addr, up, func() {
		set[1].Kill()
		awaitReplicasBehind(t, p, 1)
		awaitPayments(t, up)
		set[1].Restart()
		awaitReplicasBehind(t, p, 0)
	})
	if failed > 0 {
		t.Errorf("%d payments failed, want none", failed)
	}
	wantReplays(t, p, up)
}

func TestPlaceholderReplicaIsNotAwaited(t *testing.T) {
	t.Parallel()
	addr := startInfoEditor(t, testenv.StartRedis(t).Addr(), listPlaceholder)
	p := payAndReplay(t, harness.RedisStoreAt(addr, harness.StoreTimeout), 5)
	if n := p.Metric(t, "idemproxy_store_replicas_behind"); n != 0 {
		t.Errorf("got %v replicas behind, want none", n)
	}
}

// Envoy has no error code. The error may also be temporary, so the proxy starts anyway.
func TestUnusualErrorOfInfoNamesRemedy(t *testing.T) {
	t.Parallel()
	const remedy = "eviction_policy: noeviction"
	refuse := replaceInfoReply(func(string) string { return "-unsupported command 'info'" })
	addr := startRewritingRelay(t, testenv.StartRedis(t).Addr(), refuse)
	s := harness.RedisStoreAt(addr, harness.StoreTimeout)
	if exit, output := runStoreCheck(t, s); exit != 1 || !strings.Contains(output, remedy) {
		t.Fatalf("got exit code %d, want 1 and the remedy:\n%s", exit, output)
	}

	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
	p.AwaitLog(t, `"level":"warn"`, "unsupported command", remedy)
	up.WantExecutions(t, 0)

	cured := harness.RedisStoreAt(addr, harness.StoreTimeout, remedy)
	if exit, output := runStoreCheck(t, cured); exit != 0 {
		t.Errorf("with the remedy: got exit code %d, want 0:\n%s", exit, output)
	}
	payAndReplay(t, cured, 5)
}

// Garnet reports zeros for its own replication ID and for that of its predecessor. If that counted
// as a failover, each check would replace the connections, and each connection would need a check.
func TestReplicationIDsOfZerosAreNoFailover(t *testing.T) {
	t.Parallel()
	zeros := replaceLines(`master_replid`, "master_replid:"+strings.Repeat("0", 40)+"\r\n")
	shim := testenv.StartShim(t, startInfoEditor(t, testenv.StartRedis(t).Addr(), zeros))
	const poolSize = 4
	payAndReplay(t, harness.RedisStoreAt(shim.Addr(), harness.StoreTimeout, fmt.Sprint("pool_size: ", poolSize)), 50)
	if n := shim.Accepted(); n > 2*poolSize {
		t.Errorf("got %d connections, want at most %d", n, 2*poolSize)
	}
}
