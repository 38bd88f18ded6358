//go:build !linux

package upstream

import "syscall"

// setUserTimeout does nothing on this platform, so the system's default timeout applies.
func setUserTimeout(string, string, syscall.RawConn) error { return nil }
