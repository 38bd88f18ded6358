package proxy

import (
	"runtime"
	"testing"
	"weak"
)

// The body's memory is released once it has been forwarded, but the exchange lives as long as the response streams.
func TestLocationDoesNotRetainBody(t *testing.T) {
	x := &exchange{location: &location{body: make([]byte, 1<<20)}}
	body, _ := x.validate()
	first := weak.Make(&body[0])
	runtime.GC()
	if first.Value() != nil {
		t.Error("the exchange still refers to the request body")
	}
	runtime.KeepAlive(x)
}
