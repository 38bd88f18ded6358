package keysettings

import (
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
)

// A stored table may list PUT for a webhook route that does not guard it. That request goes to the
// catch-all route.
func TestWebhookPresetMethodsChangeNoKeys(t *testing.T) {
	hook := policy.DefaultRule()
	hook.Name = "hook"
	hook.Path = "/hook"
	hook.Preset = policy.PresetWebhook
	hook.ScopeByPath = true
	all := policy.DefaultRule()
	all.Name = "all"
	all.Path = "/"
	old := NewChecker(nil, []policy.Rule{hook, all}).own
	old.Lifetimes = []time.Duration{time.Hour, time.Hour}

	hook.Methods = []string{"POST"}
	hook.MethodsFromPreset = true
	all.Name = "renamed" // otherwise the tables have the same ID, and are not compared
	if got := NewChecker(nil, []policy.Rule{hook, all}).compare([]table{old}); got != nil {
		t.Errorf("got %+v, want no mismatch", got)
	}
	hook.MethodsFromPreset = false
	if got := NewChecker(nil, []policy.Rule{hook, all}).compare([]table{old}); got == nil {
		t.Error("got no mismatch, although PUT has moved to another route")
	}
}
