// Package differential tests that requests that work without the proxy also work through it.
//
// Each scenario runs twice against FastAPI, Flask, Express and net/http: directly, and through a
// proxy with default settings. Both runs must produce the same responses and the same executions.
// TestIntendedDifferences asserts the exceptions, which docs/guarantees.md lists.
//
// Run the tests with make test-differential, which also fetches the servers.
package differential
