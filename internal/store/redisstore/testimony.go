package redisstore

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"idemproxy/internal/store/semisync"
)

// A sentinelGroup queries the Sentinels that monitor one master.
type sentinelGroup struct {
	masterName string
	addresses  []string // the configured ones
	dialer     dialer
	timeout    time.Duration // for all commands to one Sentinel, with the login
}

// queryAll concurrently queries the configured Sentinels, the known ones, and the peers that any of
// them lists. It calls hear for each one that answers, and returns when all queries have ended.
func (g *sentinelGroup) queryAll(ctx context.Context, known []string, hear func(semisync.Testimony)) {
	var queries sync.WaitGroup
	var queried sync.Map
	var visit func(addresses []string)
	visit = func(addresses []string) {
		for _, address := range addresses {
			if _, again := queried.LoadOrStore(address, nil); again {
				continue
			}
			queries.Go(func() {
				if t, err := g.query(ctx, address); err == nil { // Check warns if too few answer
					hear(t)
					visit(t.Peers)
				}
			})
		}
	}
	visit(slices.Concat(g.addresses, known))
	queries.Wait()
}

// query returns the testimony of the Sentinel at address. It uses a new connection, so an address
// that several Sentinels share leads to each of them in time, and idle instances keep none open.
func (g *sentinelGroup) query(ctx context.Context, address string) (semisync.Testimony, error) {
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	conn, err := g.dialer.dial(ctx, "tcp", address)
	if err != nil {
		return semisync.Testimony{}, err
	}
	defer conn.Close()
	sentinel := redis.NewSentinelClient(&redis.Options{
		Addr: address, Protocol: 2, ContextTimeoutEnabled: true, MaxRetries: -1, DisableIdentity: true,
		// otherwise, go-redis makes a second DNS lookup, which ignores ctx
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},

		Dialer: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
	})
	defer sentinel.Close()

	began := time.Now() // the replies' ages count from here, so that no event seems too recent
	master := sentinel.Master(ctx, g.masterName)
	peers := sentinel.Sentinels(ctx, g.masterName)
	id := redis.NewStringCmd(ctx, "sentinel", "myid")
	if err := errors.Join(master.Err(), peers.Err(), sentinel.Process(ctx, id)); err != nil {
		return semisync.Testimony{}, err
	}

	f := fields(master.Val())
	t := semisync.Testimony{
		Sentinel: id.Val(), Master: f["runid"], Quorum: int(f.number("quorum")),
		// from the same reply as ResetAt, because a reset between two commands empties the peers
		Count:   int(f.number("num-other-sentinels")) + 1,
		HeardAt: began.Add(-time.Duration(f.number("last-ok-ping-reply")) * time.Millisecond),
		ResetAt: began.Add(-time.Duration(f.number("role-reported-time")) * time.Millisecond),
	}
	for _, peer := range peers.Val() {
		// Another program may have taken a dead Sentinel's address, and must not get the password.
		if !strings.Contains(peer["flags"], "s_down") {
			t.Peers = append(t.Peers, net.JoinHostPort(peer["ip"], peer["port"]))
		}
	}
	return t, nil
}
