// Package harness runs idemproxy as a black box for the tests in test/e2e and
// test/integration: the built binary, a configuration file, HTTP in and HTTP
// out. It imports none of the program's packages.
//
// A test package calls [Main] from TestMain. Each test starts its own proxy
// with [Start] and its own [Upstream], which records the requests it receives,
// because a status code alone does not prove that a request ran only once:
//
//	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
//	req := harness.Request{Key: harness.NewKey()}
//	first := p.Send(t, req).WantFresh(t, 201)
//	p.Send(t, req).WantReplayOf(t, first)
//	up.WantExecutions(t, 1)
//
// The Want methods check a condition immediately. The Await methods wait
// for one, and fail the test after [Timeout].
//
// [ForEachStore] runs a test on every store. The tests of a package share one
// Redis and one PostgreSQL server, and are isolated by key prefixes.
//
// A [Proxy] remembers the keys, credentials, query values and bodies sent to it,
// and fails the test if any of them appears in its log, metrics or rejections.
// A panic or a race detector report in its log fails the test too.
package harness
