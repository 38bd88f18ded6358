package harness

import (
	"syscall"
)

// ChildAttr makes a process end with the tests, also when those are killed.
func ChildAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
