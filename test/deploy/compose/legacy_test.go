package compose

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"idemproxy/test/support/testenv"
)

// TestLegacyShop checks the mounts and timeouts of the example in deploy/docker/legacy;
// test/integration/legacy covers the example's behavior. Privileges aren't checked because the
// example deliberately uses the images' default settings.
func TestLegacyShop(t *testing.T) {
	p := load(t, []string{"legacy/compose.yaml"})
	for _, s := range p.Services {
		for _, v := range s.Volumes {
			if _, err := os.Stat(v.Source); v.Type == types.VolumeTypeBind && (err != nil || !v.ReadOnly) {
				t.Errorf("%s: bind mount %+v is missing or writable: %v", s.Name, v, err)
			}
		}
	}
	proxy := p.Services["idemproxy"]
	file := hostPath(p, proxy, configFile)
	if out := run(t, testenv.Command(testenv.RequireBinary(t), "validate", file)); !strings.Contains(out, ": ok (1 route)") {
		t.Error(out)
	}
	config := func(setting string) time.Duration {
		return duration(t, regexp.MustCompile(`\n  ` + setting + `: (\w+)`).FindStringSubmatch(read(t, file))[1])
	}
	if grace := config("shutdown_grace"); grace <= config("response_timeout") || time.Duration(*proxy.StopGracePeriod) < grace {
		t.Errorf("an order may be cut off: shutdown_grace is %v", grace)
	}
}
