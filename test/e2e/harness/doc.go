// Package harness runs idemproxy as a black box for the tests in test/e2e and test/integration. It
// starts the built binary with a configuration file and communicates with it over HTTP. It imports
// none of the program's packages.
//
// A test package calls [Main] from TestMain. Each test starts its own proxy with [Start], along
// with its own [Upstream]. A status code alone does not prove that a request ran only once, so the
// upstream records every request it receives:
//
//	store := harness.MemoryStore()
//	up, p := harness.StartWithUpstream(t, store, harness.Created, harness.PaymentsRoute)
//	req := harness.Request{Key: harness.NewKey()}
//	first := p.Send(t, req).WantFresh(t, 201)
//	p.Send(t, req).WantReplayOf(t, first)
//	up.WantExecutions(t, 1)
//
// The Want methods check a condition immediately. The Await methods wait for a condition and fail
// the test if it isn't met within [Timeout].
//
// Most tests use one store. [ForEachStore] runs a test on every store, for behavior that depends on
// how a store is implemented. All tests in a package share one Redis server and one PostgreSQL
// server and are isolated by key prefixes.
//
// A [Proxy] remembers the keys, credentials, query values, and bodies sent to it, and fails the
// test if any of them appears in its log, metrics, or rejections. A panic or a race detector report
// in the log also fails the test.
package harness
