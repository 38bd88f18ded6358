package config

import (
	"context"
	"fmt"
	"time"

	"idemproxy/internal/task"
)

// Watch returns a channel that receives a value whenever the file changes or disappears. Watching
// stops when ctx is canceled.
//
// Watch polls once a second because no single notification API handles renames, Kubernetes symlink
// swaps, and network mounts. To skip partially written files, it reports a change only after two
// identical reads.
func Watch(ctx context.Context, file string) <-chan struct{} {
	changed := make(chan struct{}, 1)
	contents := func() string {
		data, err := readFile(file)
		// include err to distinguish a missing file from an empty one
		return fmt.Sprint(err, string(data))
	}
	reported := contents()
	go func() {
		for last := reported; task.Sleep(ctx, time.Second); {
			now := contents()
			if now == last && now != reported {
				reported = now
				task.Signal(changed, struct{}{})
			}
			last = now
		}
	}()
	return changed
}
