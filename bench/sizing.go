package main

import (
	"fmt"
	"math"
	"time"
)

// The assumptions of the sizing guide.
const (
	utilization   = 0.5 // share of each CPU core that the load may use
	instanceCores = 2
	minInstances  = 2 // with a shared store, for availability

	redisNodeBytes   = 32 << 30
	minRedisMasters  = 3    // in a Cluster
	maxRedisMasters  = 1000 // the limit that the Redis Cluster specification suggests
	maxPostgresCores = 32
	maxPostgresBytes = 32 << 40 // PostgreSQL's limit for a table
)

// A cost is the CPU time and storage that one request with a new key consumes.
type cost struct {
	proxyCPU, storeCPU float64 // seconds
	bytes              float64
}

// costAt returns the subject's cost at a request rate. Batching makes requests cheaper under load,
// so low rates use the CPU time of the latency rounds.
func (s *subject) costAt(rate, bytesPerKey float64) cost {
	f := &s.first
	if rate <= pacedRate && len(s.paced.cpu) > 0 {
		f = &s.paced
	}
	return cost{median(f.cpu), median(f.storeCPU), bytesPerKey}
}

// cores returns the number of CPU cores for a request rate, including headroom.
func cores(rate, cpuPerRequest float64) float64 { return rate * cpuPerRequest / utilization }

func (c cost) storage(rate float64, ttl time.Duration) float64 { return rate * ttl.Seconds() * c.bytes }

func (c cost) instances(rate float64) float64 {
	return max(minInstances, math.Ceil(cores(rate, c.proxyCPU)/instanceCores))
}

// redisNodes describes the Redis deployment. Each master executes commands on one thread.
func (c cost) redisNodes(rate float64, ttl time.Duration) string {
	size := c.storage(rate, ttl)
	switch masters := math.Ceil(max(cores(rate, c.storeCPU), size/redisNodeBytes)); {
	case masters <= 1:
		return formatBytes(size) + ", 1 master"
	case masters > maxRedisMasters:
		return formatBytes(size) + ", **too large for one Cluster**"
	default:
		return fmt.Sprintf("%s, Cluster of %.0f masters", formatBytes(size), max(masters, minRedisMasters))
	}
}

// postgresNodes describes the PostgreSQL deployment. All writes go to one primary.
func (c cost) postgresNodes(rate float64, ttl time.Duration) string {
	size := c.storage(rate, ttl)
	if cores(rate, c.storeCPU) > maxPostgresCores || size > maxPostgresBytes {
		return formatBytes(size) + ", **too large for one primary**"
	}
	return formatBytes(size) + ", 1 primary"
}

func (c cost) localStorage(rate float64, ttl time.Duration) string {
	return formatBytes(c.storage(rate, ttl))
}

// sizingTable computes the sizing guide for the stores that were measured.
func (b *bench) sizingTable() string {
	var t table
	add := func(rate float64, title string, s, sized *subject, nodes func(cost, float64, time.Duration) string) {
		if s == nil || sized == nil || sized.footprints == nil {
			return
		}
		c := s.costAt(rate, sized.footprints[express].bytesPerKey)
		instances, storeCores, basis := "1", "", "within the measured range"
		if len(s.servers) > 0 {
			instances, storeCores = formatCount(c.instances(rate)), formatCores(cores(rate, c.storeCPU))
		}
		if measured := median(s.first.rate); rate > measured {
			basis = "**extrapolated** from " + formatCount(measured) + "/s"
		}
		t.add(formatCount(rate), title, formatCores(cores(rate, c.proxyCPU)), instances, storeCores, nodes(c, rate, time.Hour), nodes(c, rate, 24*time.Hour), basis)
	}

	add(100, "memory", b.find("memory"), b.find("full"), cost.localStorage)
	add(100, "file", b.find("file"), b.find("file"), cost.localStorage)
	for _, rate := range []float64{100, 10_000, million} {
		if rate < million {
			add(rate, "Redis with fsync", b.find("redis-fsync"), b.find("redis"), cost.redisNodes)
		} else {
			add(rate, "Redis Cluster", b.find("cluster"), b.find("redis"), cost.redisNodes)
		}
		add(rate, "PostgreSQL", b.find("postgres"), b.find("postgres"), cost.postgresNodes)
	}

	if len(t) == 0 {
		return ""
	}
	return t.format("Requests/s", "Store", "Proxy cores", "Instances", "Store cores", "Storage, `ttl: 1h`", "Storage, `ttl: 24h`", "Request rate") +
		fmt.Sprintf("\nCores are sized for %.0f%% utilization. An instance has up to %d cores, and a shared store gets at least %d instances. "+
			"A Redis master provides one core and %s for keys, and a Cluster has at most %s masters. A PostgreSQL primary has at most %d cores and %s in one table.\n",
			100*utilization, instanceCores, minInstances, formatBytes(redisNodeBytes), formatCount(maxRedisMasters), maxPostgresCores, formatBytes(maxPostgresBytes))
}

func formatCores(n float64) string {
	if n < 10 {
		return fmt.Sprintf("%.1f", math.Ceil(n*10)/10)
	}
	return formatCount(math.Ceil(n))
}

func formatBytes(n float64) string {
	unit := "MiB"
	n /= 1 << 20
	for _, larger := range []string{"GiB", "TiB"} {
		if n >= 1024 {
			n, unit = n/1024, larger
		}
	}
	if n < 10 {
		return fmt.Sprintf("%.1f %s", n, unit)
	}
	return fmt.Sprintf("%.0f %s", n, unit)
}
