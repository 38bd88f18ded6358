// Package page tests the control page and CORS in Chromium, against the built binary and a real
// upstream. It does not import the proxy's packages. To keep the screenshots, run `go test
// -artifacts -outputdir DIR`.
package page
