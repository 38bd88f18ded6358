// Package deploy contains the tests for the deployment artifacts. Each subdirectory tests either
// the Dockerfile or one part of the repository's deploy directory. There are two exceptions:
// "process" contains shared helpers, and "kube" implements `make kube-e2e`. The tests run the built
// binary and real tools; they don't import any of the proxy's packages.
package deploy
