// Package legacy tests idemproxy in front of widely used application servers and counts the
// requests that each server executes. The servers come from Debian's packages and use their default
// settings.
//
//	go test ./test/legacy         # Apache and uWSGI only
//	go test ./test/legacy -all    # all servers, with restarts (make test SUITE=legacy)
package legacy
