//go:build !linux

package harness

import "syscall"

// ChildAttr returns nil: only Linux can kill a child process when its parent exits.
func ChildAttr() *syscall.SysProcAttr { return nil }
