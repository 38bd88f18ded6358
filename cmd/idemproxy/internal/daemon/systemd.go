package daemon

import (
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

// Notifications for systemd; see sd_notify(3). STATUS appears in `systemctl status`.
const (
	stateServing      = "READY=1\nSTATUS=serving"
	stateReloadFailed = "READY=1\nSTATUS=serving the previous configuration: the new one was rejected (see the log)"
	stateStopping     = "STOPPING=1\nSTATUS=draining in-flight requests"
)

// stateReloading returns the message that tells systemd a reload has begun. The message includes a
// timestamp, which systemd uses to distinguish this reload from earlier ones.
func stateReloading() string {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // CLOCK_MONOTONIC is always available
	return fmt.Sprintf("RELOADING=1\nMONOTONIC_USEC=%d", now.Nano()/1000)
}

// systemdTimeout limits how long a notification blocks when systemd's socket queue is full.
const systemdTimeout = 5 * time.Second

// notifySystemd sends state to the service manager if NOTIFY_SOCKET is set.
func notifySystemd(log *zap.Logger, state string) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return
	}
	// A leading "@" in NOTIFY_SOCKET denotes an abstract socket. Package net uses the same
	// convention, so the name needs no conversion.
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err == nil {
		_ = conn.SetWriteDeadline(time.Now().Add(systemdTimeout)) // if this fails, Write fails too
		_, err = conn.Write([]byte(state))
		err = errors.Join(err, conn.Close())
	}
	if err != nil {
		log.Warn("failed to notify systemd", zap.Error(err))
	}
}
