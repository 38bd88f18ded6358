// Package differential verifies that any request that works without the proxy also works through
// it.
//
// Each scenario runs against FastAPI, Flask, Express, and net/http, once directly and once through
// a proxy with default settings. Both runs must produce the same responses and the same executions.
// The exceptions are listed in this directory's README.md and covered by TestIntendedDifferences.
// TestListeners repeats the scenarios with TLS, max_connections, and HTTP/2 with cancellations.
//
// Run the tests with `make test SUITE=differential`, which also downloads the servers.
package differential
