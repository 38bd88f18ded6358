package main

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// edits is the number of earlier configurations that the store remembers.
const edits = 16

func reloadFeatures() []feature {
	return []feature{
		{"reload", "Reload after 16 edits", 10, "routes", "the first reload", reloadAfterEdits},
		{"restart", "Restart after 16 edits", 10, "routes", "the first restart", restartAfterEdits},
		{"reload-rejected", "Rejected reload", 30, "routes", "an accepted reload", rejectedReload},
	}
}

// An editor changes the configuration of an instance on Redis, which has one route for each host.
type editor struct {
	*instance
	size  int
	edits int
}

func newEditor(l *lab, size int) (*editor, error) {
	_, store, err := l.redis()
	if err != nil {
		return nil, err
	}
	e := &editor{size: size}
	if e.instance, err = l.serve(l.upstream(created), store, e.next("")); err != nil {
		return nil, err
	}
	return e, l.awaitIdle()
}

// next returns routes in which one path differs from the previous result's.
func (e *editor) next(settings string) string {
	e.edits++
	return hostRoutes(e.size-1, settings) + fmt.Sprintf("\n- {name: offer, path: /offer%d, scope_by_route: true}", e.edits)
}

// save writes the routes, and waits until the instance has noticed the file and logged the event.
func (e *editor) save(routes, event string) error {
	const trigger = `"trigger":"file change"`
	start := len(e.Log.String())
	if err := e.setRoutes(routes); err != nil {
		return err
	}
	err := e.AwaitWithin(10*time.Minute, func() error {
		if !strings.Contains(e.Log.String()[start:], trigger) {
			return errors.New("the instance has not noticed the file")
		}
		return nil
	})
	if err != nil {
		return err
	}
	if !strings.Contains(e.Log.String()[start:], event) {
		return e.WithLog(fmt.Errorf("%q was not logged", event))
	}
	return e.lab.awaitIdle()
}

func (e *editor) edit() error { return e.save(e.next(""), "configuration reloaded") }

func (e *editor) restart() error {
	e.stop()
	if err := e.start(); err != nil {
		return err
	}
	return e.lab.awaitIdle()
}

// afterEdits compares a call of do after many edits with one before them.
func (e *editor) afterEdits(do func() error) (result, error) {
	first, err := e.lab.cpu(1, do)
	if err != nil {
		return result{}, err
	}

	for range edits - 1 { // these don't wait for the instance to notice the file
		if err := e.setRoutes(e.next("")); err != nil {
			return result{}, err
		}
		if _, err := e.call(http.StatusOK, "POST", "/reload"); err != nil {
			return result{}, err
		}
		if err := e.lab.awaitIdle(); err != nil {
			return result{}, err
		}
	}
	if err := e.edit(); err != nil {
		return result{}, err
	}

	last, err := e.lab.cpu(1, do)
	return cpuResult(last, first), err
}

func reloadAfterEdits(l *lab, size int) (result, error) {
	e, err := newEditor(l, size)
	if err != nil {
		return result{}, err
	}
	return e.afterEdits(e.edit)
}

func restartAfterEdits(l *lab, size int) (result, error) {
	e, err := newEditor(l, size)
	if err != nil {
		return result{}, err
	}
	return e.afterEdits(e.restart)
}

// rejectedReload changes the keys of every host's route.
func rejectedReload(l *lab, size int) (result, error) {
	e, err := newEditor(l, max(2, size))
	if err != nil {
		return result{}, err
	}
	accepted, err := l.cpu(1, e.edit)
	if err != nil {
		return result{}, err
	}
	rejected, err := l.cpu(1, func() error { return e.save(e.next("tenant_header: X-Tenant"), "key settings changed") })
	return cpuResult(rejected, accepted), err
}

// awaitIdle waits until the lab's processes have finished their background work.
func (l *lab) awaitIdle() error {
	const interval = 250 * time.Millisecond
	for deadline := time.Now().Add(10 * time.Minute); time.Now().Before(deadline); {
		used, err := l.cpu(1, func() error {
			time.Sleep(interval)
			return nil
		})
		if err != nil || used < interval/50 {
			return err
		}
	}
	return errors.New("the processes are still busy after 10 minutes")
}
