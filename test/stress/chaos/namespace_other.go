//go:build !linux

package main

import (
	"errors"
	"syscall"
)

func newNetworkNamespace() (*syscall.SysProcAttr, error) {
	return nil, errors.New("partitions need Linux")
}
