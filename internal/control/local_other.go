//go:build !linux

package control

import (
	"errors"
	"net"
	"net/http"
)

func listenLocal(net.Addr) (net.Listener, error) { return nil, nil }

// LocalClient always returns an error, because the local socket exists only on Linux.
func LocalClient(string) (*http.Client, error) {
	return nil, errors.New("this command requires Linux; on other systems, set control.listen and control.token_file and use the control API")
}
