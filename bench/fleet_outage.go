package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

// An outage describes what one instance demands of a Redis server that has just crashed.
type outage struct {
	loading bool // the server is loading its data; otherwise, its port is closed
	busy    bool // the instance receives sidecarRate requests per second

	dials, commands float64 // per second
	connections     float64 // at the peak
}

func (f *fleet) measureOutages(ctx context.Context) error {
	f.outages = []outage{{}, {busy: true}, {loading: true}, {loading: true, busy: true}}
	for i := range f.outages {
		if err := f.measureOutage(ctx, fmt.Sprint("outage-", i), &f.outages[i]); err != nil {
			return err
		}
	}
	return nil
}

// outageWindow returns how long an outage is observed. Its start is the most demanding part,
// because requests still wait for the store.
func (f *fleet) outageWindow() time.Duration { return f.window / 3 }

func (f *fleet) measureOutage(ctx context.Context, name string, o *outage) error {
	// Loading 10,000 keys then takes 100 seconds, and the server answers its clients every 10 ms.
	server, err := testenv.LaunchRedis("--appendonly", "no", "--rdbcompression", "no",
		"--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024")
	if err != nil {
		return err
	}
	defer server.Close()
	sidecars, err := f.startSidecars(ctx, name, 1, fmt.Sprintf("type: redis, key_prefix: 'idem:', redis: {url: %q}", server.URL()))
	if err != nil {
		return err
	}
	defer kill(sidecars)

	db := redis.NewClient(&redis.Options{Addr: server.Addr(), Protocol: 2, PoolSize: 1})
	defer db.Close()
	const fill = `for i = 1, 10000 do redis.call('SET', i, string.rep('x', 1024)) end return 1`
	if err := errors.Join(db.Eval(ctx, fill, nil).Err(), db.Save(ctx).Err()); err != nil {
		return err
	}

	server.Kill()
	if o.loading {
		restarted, err := start(ctx, server.Dir(), server.Addr(), nil, testenv.Listens(server.Addr()), server.Command()...)
		if err != nil {
			return err
		}
		defer restarted.Kill()
	}
	if o.busy {
		stop := sendSteadily(ctx, sidecars[0])
		defer stop()
	}

	if o.loading {
		return o.watchLoading(ctx, db, f.outageWindow())
	}
	before, err1 := refusedDials()
	err2 := pause(ctx, f.outageWindow())
	after, err3 := refusedDials()
	o.dials = (after - before) / f.outageWindow().Seconds()
	return errors.Join(err1, err2, err3)
}

// watchLoading reads the server's counters for duration d, and leaves out its own connection and
// commands.
func (o *outage) watchLoading(ctx context.Context, db *redis.Client, d time.Duration) error {
	first, err := db.Info(ctx, "all").Result()
	last, polls, began := first, 0.0, time.Now()
	for ; err == nil && time.Since(began) < d; polls++ {
		time.Sleep(100 * time.Millisecond)
		last, err = db.Info(ctx, "all").Result()
		o.connections = max(o.connections, float64(numberAfter(last, "connected_clients:")-1))
	}
	if err == nil && numberAfter(last, "\nloading:") != 1 {
		return errors.New("the Redis server finished loading too early")
	}
	growth := func(label string) float64 { return float64(numberAfter(last, label) - numberAfter(first, label)) }
	seconds := time.Since(began).Seconds()
	o.dials = growth("total_connections_received:") / seconds
	o.commands = (growth("total_commands_processed:") + growth("errorstat_LOADING:count=") - polls) / seconds
	return err
}

// sendSteadily sends sidecarRate new keys per second to s, however long their responses take.
func sendSteadily(ctx context.Context, s *subject) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var requests sync.WaitGroup
	requests.Go(func() {
		for tick := time.Tick(time.Second / sidecarRate); ctx.Err() == nil; <-tick {
			requests.Go(func() {
				r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+s.proxy.addr+guarded, http.NoBody)
				r.Header = http.Header{"Idempotency-Key": {randomUUID()}, "Authorization": {"Bearer bench"}}
				if response, err := http.DefaultClient.Do(r); err == nil { // only the store's load matters
					_ = response.Body.Close()
				}
			})
		}
	})
	return func() {
		cancel()
		requests.Wait()
	}
}

// refusedDials returns the kernel's count of failed TCP connection attempts, by any process.
func refusedDials() (float64, error) {
	text, err := os.ReadFile("/proc/net/snmp")
	if err != nil {
		return 0, err
	}
	rows := strings.Split(string(text), "Tcp:") // a row of names, and a row of values
	return strconv.ParseFloat(strings.Fields(rows[2])[slices.Index(strings.Fields(rows[1]), "AttemptFails")], 64)
}

// title describes the state of the server and of the instance.
func (o outage) title() string {
	server, load := "down", "no requests"
	if o.loading {
		server = "loading"
	}
	if o.busy {
		load = fmt.Sprintf("%d requests/s per instance", sidecarRate)
	}
	return fmt.Sprintf("While Redis is %s, with %s", server, load)
}
