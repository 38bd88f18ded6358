package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"idemproxy/test/support/testenv"
)

// A partition is a firewall rule that silently drops packets. All processes share one loopback
// address, so each server and instance runs with its port number as its group ID, which tells the
// firewall who has opened a connection.

// isolatedCommand is the internal subcommand with which the program restarts itself in a new
// network namespace.
const isolatedCommand = "isolated"

// isolate runs the program again in a new network namespace, so that its firewall rules affect
// nothing else on the machine.
func isolate(ctx context.Context, args []string) error {
	if os.Geteuid() != 0 {
		return errors.New("the configurations whose names end in -ha need root, to partition a network namespace")
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	// Modules can't be downloaded inside the namespace.
	if _, err := output("go", "list", "-deps", "./cmd/idemproxy"); err != nil {
		return err
	}

	cmd := exec.CommandContext(ctx, self, append([]string{isolatedCommand}, args...)...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	if cmd.SysProcAttr, err = newNetworkNamespace(); err != nil {
		return err
	}
	return cmd.Run()
}

// prepareNamespace starts the loopback interface of a new network namespace, and creates the chain
// for identify's rules.
func prepareNamespace() error {
	if _, err := output("ip", "link", "set", "lo", "up"); err != nil {
		return err
	}
	_, err := output("nft", "table ip marks { chain output { type filter hook output priority 0; }; }")
	return err
}

// identify makes the firewall mark the connections that the process opens with its port number.
func (p *process) identify() error {
	user := cmp.Or(p.cred, &syscall.Credential{})
	p.cred = &syscall.Credential{Uid: user.Uid, Gid: uint32(testenv.Port(p.addr))}
	_, err := output("nft", fmt.Sprintf("add rule ip marks output meta skgid %d ct state new ct mark set %[1]d", p.cred.Gid))
	return err
}

// partition drops all packets between the processes in a and those in b until during returns.
func (r *run) partition(a, b []*process, during func() error) error {
	table := "ip partition" + port(r.upstream.addr) // concurrent runs share the namespace
	drop := func(from, to []*process) string {
		return fmt.Sprintf("ct mark {%s} meta l4proto tcp ct original proto-dst {%s} counter name dropped drop", ports(from), ports(to))
	}
	_, err := output("nft", fmt.Sprintf(`table %s {
		counter dropped {}
		chain input { type filter hook input priority 0; %s; %s; }
	}`, table, drop(a, b), drop(b, a)))
	if err != nil {
		return err
	}

	err = during()
	counter, counterErr := output("nft", "list counter "+table+" dropped")
	count(&r.partitions, counterErr == nil && !strings.Contains(counter, "packets 0 "))
	_, healErr := output("nft", "delete table "+table)
	return errors.Join(err, counterErr, healErr)
}

// ports returns the comma-separated ports on which the processes listen.
func ports(processes []*process) string {
	var all []string
	for _, p := range processes {
		all = append(all, port(p.addr))
		if p.busPort != "" {
			all = append(all, p.busPort)
		}
	}
	return strings.Join(all, ",")
}

// output runs a program and returns its output.
func output(name string, args ...string) (string, error) {
	program, err := testenv.FindProgram(name)
	if err != nil {
		return "", err
	}
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("run %s: %w\n%s", name, err, out)
	}
	return string(out), nil
}
