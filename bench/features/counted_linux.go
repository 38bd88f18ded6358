package main

import (
	"errors"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// counted calls do, and counts the CPU time of the calling goroutine like that of a command. It
// lets a baseline include a library call.
func (l *lab) counted(do func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, after unix.Timespec
	err := errors.Join(
		unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &before),
		do(),
		unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &after),
	)
	l.commands += time.Duration(after.Nano() - before.Nano())
	return err
}
