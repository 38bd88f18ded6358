package main

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A preciseTimer sleeps on a timerfd. In an idle process, time.Sleep wakes up to a millisecond
// late, which is longer than most of the latencies that the benchmark measures.
type preciseTimer struct {
	*os.File
	fd int
}

func newPreciseTimer() (*preciseTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create timer: %w", err)
	}
	return &preciseTimer{os.NewFile(uintptr(fd), "timerfd"), fd}, nil
}

func (t *preciseTimer) sleepUntil(due time.Time) error {
	d := time.Until(due)
	if d <= 0 {
		return nil
	}
	if err := unix.TimerfdSettime(t.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}, nil); err != nil {
		return fmt.Errorf("set timer: %w", err)
	}
	_, err := t.Read(make([]byte, 8))
	return err
}
