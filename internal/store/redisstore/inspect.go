package redisstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// Inspect implements driver.Inspector. A setting is "unknown" if the server hides INFO or CONFIG.
func (s *Store) Inspect(ctx context.Context) (settings, warnings []string, err error) {
	masters, err := s.masters(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("find masters: %w", err)
	}
	for _, master := range masters {
		summary, found, err := s.inspectMaster(ctx, master)
		if err != nil {
			return nil, nil, err
		}
		settings = append(settings, summary)
		warnings = append(warnings, found...)
	}

	if _, reason, _ := s.probeIndex(ctx); reason != "" {
		settings = append(settings, "no index of unfinished keys, because "+reason)
	}
	if s.sentinels != nil {
		s.runInquiry(ctx)
	}
	for _, w := range s.checkSentinels(0) {
		warnings = append(warnings, w.Text)
	}
	return settings, warnings, nil
}

func (s *Store) inspectMaster(
	ctx context.Context, master *redis.Client,
) (summary string, warnings []string, err error) {
	info, err := queryInfo(ctx, master)
	if isUnavailable(err) {
		return "", nil, err
	}

	found, err := s.checkMaster(ctx, master)
	for _, w := range found {
		warnings = append(warnings, w.Text)
	}
	if errors.Is(err, driver.ErrUnsafe) {
		warnings = append(warnings, strings.TrimPrefix(err.Error(), driver.ErrUnsafe.Error()+": "))
	} else if err != nil {
		return "", nil, err
	}

	persistence := "appendonly no"
	if !info.lacksAOF {
		config, err := master.ConfigGet(ctx, "appendfsync").Result()
		if isUnavailable(err) {
			return "", nil, err
		}
		fsync := config["appendfsync"]
		persistence = "appendfsync " + cmp.Or(fsync, "unknown")
		if fsync != "" && fsync != "always" {
			warnings = append(warnings, "Redis forgets recent keys in a crash: appendfsync is "+fsync)
		}
	}

	replicas, risks, err := s.inspectReplicas(ctx, master, info)
	summary = fmt.Sprintf("%s, maxmemory-policy %s, replicas %s",
		persistence, cmp.Or(info.evictionPolicy, "unknown"), replicas)
	return summary, append(warnings, risks...), err
}

// inspectReplicas returns the number of a master's replicas or "unknown", and a warning if changes
// don't wait for all of them.
func (s *Store) inspectReplicas(
	ctx context.Context, master *redis.Client, info serverInfo,
) (count string, warnings []string, err error) {
	replicas := info.connected
	count = strconv.Itoa(replicas)
	switch {
	case !info.listsReplicas:
		replicas, err = s.countReplicas(ctx, master)
		count = strconv.Itoa(replicas)
		if err != nil {
			count = "unknown"
		}
	case s.semisync && replicas > 0:
		err = master.Do(ctx, "wait", 0, 1).Err()
	}

	switch {
	case isUnavailable(err):
		return "", nil, err
	case s.semisync && isRefusal(err):
		warnings = []string{msgWaitRefused}
	case !s.semisync && replicas > s.waitReplicas:
		warnings = []string{fmt.Sprintf("Redis forgets recent keys in a failover: wait_replicas is %d of %d", s.waitReplicas, replicas)}
	}
	return count, warnings, nil
}
