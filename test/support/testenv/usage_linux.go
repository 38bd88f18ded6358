package testenv

import (
	"time"

	"golang.org/x/sys/unix"
)

// cpuClock returns the CPU time of all threads of a process. It is more precise than
// /proc/PID/stat.
func cpuClock(pid int) (time.Duration, error) {
	var now unix.Timespec
	// the clock ID that clock_getcpuclockid(3) returns
	err := unix.ClockGettime(int32(^pid<<3|2), &now)
	return time.Duration(now.Nano()), err
}
