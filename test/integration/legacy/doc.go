// Package legacy tests idemproxy in front of widely used application servers and counts the
// requests that each server executes. The servers come from Debian and npm and use their default
// settings.
//
//	make test SUITE=legacy              # Apache and uWSGI only
//	make test SUITE=legacy ARGS=-all    # all servers, with restarts
package legacy
