package main

import (
	"testing"

	"idemproxy/test/support/testenv"
)

func TestMain(m *testing.M) {
	testenv.ExitUnlessSuite(m)
	m.Run()
}
