package redisstore

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// serverInfo is what the store needs from a reply to INFO. A field is zero if the server omits it,
// so the zero value describes a server that rejects the command.
type serverInfo struct {
	runID  string        // changes when the server restarts
	uptime time.Duration // accurate to a second
	role   string

	evictionPolicy  string
	evicted         int64
	used, maxMemory int64 // in bytes; maxMemory is 0 if there is no limit
	lacksAOF        bool

	replicationID     string
	previousID        string // the replication ID under which the server has received its data
	receivedNothing   bool   // no master has sent it anything since its start or CONFIG RESETSTAT
	isWritableReplica bool

	// listsReplicas is false if the reply omits the replicas, or lists a placeholder, as some
	// managed services do even if there is no replica.
	listsReplicas bool
	connected     int      // replicas in any state
	online        []string // the addresses of those that have finished their synchronization
	silent        int      // how many of those have stopped acknowledging
	hasBacklog    bool     // a replica has connected recently
}

// isMaster reports whether the server is its data's only master.
func (i serverInfo) isMaster() bool { return i.role == "master" }

// queryInfo sends INFO. The command joins a batch, because claims wait for it. On its own, it could
// need a new connection, which a busy server may refuse.
func queryInfo(ctx context.Context, client *redis.Client) (serverInfo, error) {
	cmd := redis.NewCmd(ctx, "info")
	if err := client.Process(ctx, onceCmd{cmd}); err != nil {
		return serverInfo{}, err
	}
	text, err := cmd.Text()
	return parseInfo(text), err
}

// queryInfo returns the INFO of the server at address, over a connection of its own.
func (d dialer) queryInfo(ctx context.Context, address string) (serverInfo, error) {
	conn, err := d.dial(ctx, "tcp", address)
	if err != nil {
		return serverInfo{}, err
	}
	defer conn.Close()
	return readInfo(ctx, conn)
}

// readInfo sends INFO on a connection that go-redis isn't using. It is no error if the server
// rejects the command.
func readInfo(ctx context.Context, conn net.Conn) (serverInfo, error) {
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return serverInfo{}, err
	}
	reply, err := roundTrip(conn, []string{"info"})
	if err != nil {
		return serverInfo{}, fmt.Errorf("send INFO: %w", err)
	}
	return parseInfo(string(reply)), conn.SetDeadline(time.Time{})
}

func parseInfo(text string) serverInfo {
	f := parseFields(text, "\r\n", ":")
	info := serverInfo{
		runID: f["run_id"], uptime: time.Duration(f.number("uptime_in_seconds")) * time.Second, role: f["role"],
		evictionPolicy: f["maxmemory_policy"], evicted: f.number("evicted_keys"), lacksAOF: f["aof_enabled"] == "0",
		used: f.number("used_memory") - f.number("mem_not_counted_for_evict"), maxMemory: f.number("maxmemory"),
		replicationID: f["master_replid"], receivedNothing: f["total_net_repl_input_bytes"] == "0",
		isWritableReplica: f["role"] == "slave" && f["slave_read_only"] == "0",
		connected:         int(f.number("connected_slaves")), hasBacklog: f["repl_backlog_active"] == "1",
	}
	// Zeros mean that there is none. Garnet reports them as its own ID too.
	if id := f["master_replid2"]; strings.Trim(id, "0") != "" {
		info.previousID = id
	}

	isUnlisted := f["connected_slaves"] != "0" && f["slave0"] == ""
	info.listsReplicas = !isUnlisted && !strings.HasPrefix(f["slave0"], "ip=0.0.0.0,")
	for i := range info.connected {
		replica := parseFields(f["slave"+strconv.Itoa(i)], ",", "=")
		if replica["state"] != "online" {
			continue
		}
		info.online = append(info.online, net.JoinHostPort(replica["ip"], replica["port"]))
		if replica.number("lag") >= 2 { // in whole seconds; a replica acknowledges once a second
			info.silent++
		}
	}
	return info
}

// fields holds the named values of a reply.
type fields map[string]string

// parseFields splits text into fields at separator, and each into its name and value at assign.
func parseFields(text, separator, assign string) fields {
	f := fields{}
	for field := range strings.SplitSeq(text, separator) {
		name, value, _ := strings.Cut(field, assign)
		f[name] = value
	}
	return f
}

// number returns a field's value, or 0 if it is missing or not a number.
func (f fields) number(name string) int64 {
	n, _ := strconv.ParseInt(f[name], 10, 64)
	return n
}
