package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

func floorFeatures() []feature {
	const floor = "net/http, and one batched `GET`"
	return []feature{
		{"replay", "Replay from Redis", 6, "clients", floor, replayAgainstFloor(true)},
		{"replay-proxy", "The same, without the CPU time of Redis", 6, "clients", floor, replayAgainstFloor(false)},
	}
}

// floorVariable makes this program serve the floor. It holds the addresses of the listener and of
// Redis, separated by a space.
const floorVariable = "FEATURES_FLOOR"

// serveFloorIfRequested does not return in a process that [lab.floor] has started.
func serveFloorIfRequested() {
	var listen, store string
	if _, err := fmt.Sscan(os.Getenv(floorVariable), &listen, &store); err != nil {
		return
	}
	server := &http.Server{Addr: listen, Handler: newFloor(store), ReadHeaderTimeout: 10 * time.Second}
	fmt.Fprintln(os.Stderr, server.ListenAndServe())
	os.Exit(1)
}

// newFloor returns the least that a replay from Redis can do: it responds with the value of the
// request's key. Concurrent reads share a pipeline, as in idemproxy.
func newFloor(store string) http.HandlerFunc {
	client := redis.NewClient(&redis.Options{Addr: store})
	type read struct {
		key   string
		reply chan *redis.StringCmd
	}
	queue := make(chan read, 1024)
	go func() {
		ctx := context.Background()
		for first := range queue {
			batch := []read{first}
			for len(queue) > 0 {
				batch = append(batch, <-queue)
			}
			pipe := client.Pipeline()
			gets := make([]*redis.StringCmd, len(batch))
			for i, r := range batch {
				gets[i] = pipe.Get(ctx, r.key)
			}
			_, _ = pipe.Exec(ctx) // each command has its error
			for i, r := range batch {
				r.reply <- gets[i]
			}
		}
	}()

	return func(w http.ResponseWriter, r *http.Request) {
		reply := make(chan *redis.StringCmd, 1)
		queue <- read{r.Header.Get("Idempotency-Key"), reply}
		get := <-reply
		if get.Err() != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Idempotent-Replay", "true")
		w.WriteHeader(http.StatusCreated)
		_, _ = io.WriteString(w, get.Val())
	}
}

// floor starts the floor in its own process.
func (l *lab) floor(store string) (*instance, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	listen := testenv.FreeAddr()
	cmd := testenv.Command(self)
	cmd.Env = append(os.Environ(), floorVariable+"="+listen+" "+store)
	p, err := testenv.Spawn(cmd)
	if err != nil {
		return nil, err
	}
	l.cleanups = append(l.cleanups, p.Kill)
	l.clocks = append(l.clocks, p.CPUTime)
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}
	return &instance{Process: p, lab: l, url: "http://" + listen, client: client}, p.Await(testenv.Listens(listen))
}

func replayAgainstFloor(countRedis bool) func(*lab, int) (result, error) {
	return func(l *lab, clients int) (result, error) {
		in, client, err := l.serveOnRedis(created, twoRoutes(""))
		if err != nil {
			return result{}, err
		}
		if !countRedis {
			l.clocks = []func() (time.Duration, error){in.cpuTime}
		}
		floor, err := l.floor(client.Options().Addr)
		if err != nil {
			return result{}, err
		}

		bodies := map[string]string{} // by key; each client has its own
		for range clients {
			key, body, err := in.record("/plain")
			if err := errors.Join(err, client.Set(l.ctx, key, body, 0).Err()); err != nil {
				return result{}, err
			}
			bodies[key] = body
		}

		each := max(1, min(200, 3000/clients))
		r, err := l.compare(1,
			func() error { return in.replayAll(bodies, each) },
			func() error { return floor.replayAll(bodies, each) })
		r.cost /= float64(each * clients)
		r.baseline /= float64(each * clients)
		return r, err
	}
}

// replayAll replays each key the given number of times, with one concurrent client for each key.
func (in *instance) replayAll(bodies map[string]string, times int) (err error) {
	errs := make(chan error)
	for key, body := range bodies {
		go func() {
			var err error
			for i := 0; i < times && err == nil; i++ {
				err = in.replay("/plain", key, body)
			}
			errs <- err
		}()
	}
	for range bodies {
		err = errors.Join(err, <-errs)
	}
	return err
}
