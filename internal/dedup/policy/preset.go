package policy

import "embed"

// A Preset names a bundle of route settings. A preset overrides the defaults section, and a route's
// own settings override its preset. Package config copies the preset's settings into the rule.
// After that, the preset's name matters only to warnings and MethodsForDigest.
type Preset string

// Built-in presets.
const (
	PresetWebhook Preset = "webhook" // deduplicate deliveries by event ID
	PresetForm    Preset = "form"    // deduplicate identical form submissions
)

//go:embed presets/*.yaml
var presets embed.FS

// Settings returns the preset's settings as YAML, or nil if there is no such preset.
func (p Preset) Settings() []byte {
	text, _ := presets.ReadFile("presets/" + string(p) + ".yaml")
	return text
}
