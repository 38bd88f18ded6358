package config

import (
	"context"
	"fmt"
	"time"
)

// Watch returns a channel that receives a value whenever the file changes or disappears. It stops
// when ctx is canceled. It polls once a second, because no file system notification API covers
// renames, Kubernetes symlink swaps and network mounts alike. A change is reported only after two
// identical reads, so that partially written files are skipped.
func Watch(ctx context.Context, file string) <-chan struct{} {
	changed := make(chan struct{}, 1)
	contents := func() string {
		data, err := readFile(file)
		return fmt.Sprint(err, string(data)) // include err to distinguish a missing file from an empty one
	}
	reported := contents()
	go func() {
		ticker := time.NewTicker(time.Second)
		defer ticker.Stop()
		for last := reported; ; {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			now := contents()
			if now == last && now != reported {
				reported = now
				select {
				case changed <- struct{}{}:
				default: // a notification is already pending
				}
			}
			last = now
		}
	}()
	return changed
}
