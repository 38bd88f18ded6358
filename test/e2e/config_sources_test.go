package e2e

import (
	"os/exec"
	"testing"
)

func TestConfigurationFromAPipe(t *testing.T) {
	t.Parallel()
	needCommand(t, "bash")
	up, p := newUpstream(t, created), newProxy(t)
	write(t, p.file, setup{store: memory(), upstream: up.url, routes: payments}.yaml(p.addr, p.admin))
	p.binary, _ = exec.LookPath("bash")
	p.launch("-c", `exec "$0" serve -c <(cat "$1")`, suite.binary, p.file)
	p.hangUp()
	p.logged(t, "read from a pipe and cannot be reloaded")
	p.twice(t, request{key: newKey()}, 201)
	up.saw(t, 1)
}

func TestVersionVariableDoesNotAffectKeys(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	p := start(t, setup{store: file(), upstream: up.url, routes: payments, environment: []string{"IDEMPROXY_VERSION=0.2.0"}})
	req := request{key: newKey()}
	first := p.send(t, req).fresh(t, 201)
	p.environment = []string{"IDEMPROXY_VERSION=0.3.0"}
	p.restart()
	p.send(t, req).replays(t, first)
	up.saw(t, 1)
}
