//go:build !linux

package main

import "errors"

func (*lab) counted(func() error) error { return errors.New("measuring CPU time needs Linux") }
