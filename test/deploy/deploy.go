// Package deploy contains only the tests of the deployment artifacts. Each subdirectory tests one
// part of the repository's deploy directory, or the Dockerfile. The exceptions are process, which
// has shared helpers, and kube, the command behind `make kube-e2e`. The tests run the built binary
// and real tools, and import none of the proxy's packages.
package deploy
