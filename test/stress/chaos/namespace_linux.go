package main

import "syscall"

// newNetworkNamespace returns the attributes of a process that starts in a new network namespace.
func newNetworkNamespace() (*syscall.SysProcAttr, error) {
	return &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}, nil
}
