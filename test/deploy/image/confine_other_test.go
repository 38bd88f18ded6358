//go:build !linux

package image

// maybeConfine does nothing, because containers require Linux.
func maybeConfine() {}
