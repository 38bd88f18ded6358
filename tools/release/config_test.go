// Package release validates .goreleaser.yaml with GoReleaser's configuration loader. This avoids
// building GoReleaser itself, which takes minutes. To build and run GoReleaser, use "make
// release-snapshot".
package release

import (
	"testing"

	"github.com/goreleaser/goreleaser/v2/pkg/config"
)

func TestConfig(t *testing.T) {
	if _, err := config.Load("../../.goreleaser.yaml"); err != nil {
		t.Error(err)
	}
}
