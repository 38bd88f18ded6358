package redisstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

const (
	// maxRepeats is how often an operation is repeated after its first attempt failed.
	maxRepeats = 2
	// firstBackoff is the pause before the first repetition; each further one doubles it.
	firstBackoff = 5 * time.Millisecond
)

// A onceCmd is a command that go-redis sends once: repeating is Store.run's business, which
// has to know whether an attempt may have been applied.
type onceCmd struct{ *redis.Cmd }

// NoRetry implements redis.Cmder.
func (onceCmd) NoRetry() bool { return true }

// A processor sends a command: a client, or a batcher before it.
type processor interface {
	Process(ctx context.Context, cmd redis.Cmder) error
}

// eval runs a script: by its name, or with its text on a server that does not know it yet.
func (s *Store) eval(ctx context.Context, sc *script, key string, args []any) (any, error) {
	reply, err := s.send(ctx, "evalsha", &sc.sha, key, args)
	if err != nil && redis.HasErrorPrefix(err, "NOSCRIPT") {
		return s.send(ctx, "eval", &sc.source, key, args)
	}
	return reply, err
}

func (s *Store) send(ctx context.Context, command any, script *string, key string, args []any) (any, error) {
	all := append(make([]any, 0, 9), command, script, 1, key)
	cmd := redis.NewCmd(ctx, append(all, args...)...)
	cmd.SetFirstKeyPos(3)
	if err := s.connection.Load().via.Process(ctx, onceCmd{cmd}); err != nil {
		return nil, err // a batch that was given up may be writing to cmd
	}
	return cmd.Val(), nil
}

// run runs a script until it has a response, at most 1+maxRepeats times and as long as ctx
// lasts. Every script may be repeated, since a Swap finds what it has done.
//
// An error wraps driver.ErrNotApplied only if no attempt may have been applied: a repetition
// that was refused says nothing about an attempt whose reply was lost.
func (s *Store) run(ctx context.Context, sc *script, id driver.ID, args ...any) (any, error) {
	if err := driver.CheckOpen(ctx, false); err != nil {
		return nil, err
	}
	maybeApplied := false
	for attempt := 0; ; attempt++ {
		reply, err := s.eval(ctx, sc, s.key(id), args)
		if err == nil {
			return reply, nil
		}
		maybeApplied = maybeApplied || !refused(err)
		if strings.HasPrefix(serverReply(err), "MOVED") { // from a server that did not say what it is
			s.toCluster()
		}
		if attempt == maxRepeats || !worthRepeating(err) || !driver.Sleep(ctx, firstBackoff<<attempt) {
			return nil, storeError(err, maybeApplied)
		}
	}
}

// storeError turns an error of go-redis into what dedup.Store promises.
func storeError(err error, maybeApplied bool) error {
	reply := serverReply(err)
	switch {
	case strings.HasPrefix(reply, "WRONGTYPE"):
		return fmt.Errorf("%w: %w", driver.ErrUnreadable, err)
	case maybeApplied:
		return err
	case strings.HasPrefix(reply, "OOM"):
		return driver.NotApplied(fmt.Errorf("%w: %w", driver.ErrFull, err))
	case errors.Is(err, redis.ErrClosed):
		return driver.NotApplied(driver.ErrClosed)
	default:
		return driver.NotApplied(err)
	}
}

// serverReply is the server's error reply, or empty if the error is not one.
func serverReply(err error) string {
	var reply redis.Error
	if errors.As(err, &reply) && !errors.Is(err, redis.Nil) {
		return reply.Error()
	}
	return ""
}

// beforeRunning is how the errors begin that Redis returns before it has changed anything. A proxy
// in front of it says "upstream failure" or "ERR Connection timed out" also of a command that it
// has sent on, so other errors prove nothing.
var beforeRunning = []string{
	"OOM", "READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "NOREPLICAS", "MISCONF", "NOPERM", "NOAUTH", "WRONGPASS",
	"NOSCRIPT", "MOVED", "ASK", "TRYAGAIN", "BUSY", "WRONGTYPE", "ERR unknown command", "ERR max number of clients",
}

func hasCode(reply string, codes ...string) bool {
	return slices.ContainsFunc(codes, func(code string) bool { return strings.HasPrefix(reply, code+" ") })
}

// refused reports whether the attempt was provably not applied: the server said so, or
// the command was never sent.
func refused(err error) bool {
	if reply := serverReply(err); reply != "" {
		return hasCode(reply, beforeRunning...)
	}
	var file *fs.PathError // of a password that could not be read
	return dialFailed(err) || gotNoConnection(err) || errors.Is(err, errNotTaken) ||
		errors.Is(err, redis.ErrPoolTimeout) || errors.Is(err, redis.ErrPoolExhausted) || errors.Is(err, redis.ErrClosed) ||
		errors.As(err, &file)
}

// gotNoConnection reports whether the context ended while the command waited for a connection:
// go-redis returns the context's own error only then.
func gotNoConnection(err error) bool {
	//nolint:errorlint // what wraps it says something else
	return err == context.DeadlineExceeded || err == context.Canceled
}

// worthRepeating reports whether the next attempt may do better at once: the connection
// broke, or the server is not itself for a moment.
func worthRepeating(err error) bool {
	if reply := serverReply(err); reply != "" {
		return hasCode(reply, "READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "MOVED", "ASK")
	}
	return !dialFailed(err) && (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE))
}

// dialFailed reports whether there was no connection to send anything on. go-redis has no
// error of its own for Sentinels that are all away.
func dialFailed(err error) bool {
	return errors.As(err, new(dialError)) || strings.Contains(err.Error(), "all sentinels specified in configuration are unreachable")
}
