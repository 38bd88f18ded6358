//go:build !linux

package main

import "time"

// The benchmark requires Linux. These fallbacks let the package and its unit tests build elsewhere.

type preciseTimer struct{}

func newPreciseTimer() (*preciseTimer, error) { return &preciseTimer{}, nil }

func (*preciseTimer) Close() error { return nil }

func (*preciseTimer) sleepUntil(due time.Time) error {
	time.Sleep(time.Until(due))
	return nil
}
