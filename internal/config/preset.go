package config

import (
	"reflect"
	"strings"

	"idemproxy/internal/dedup/policy"
)

// applyPreset applies the settings of the route's preset, except those that the route sets itself.
// Their origin is the position of the route's "preset" setting. The prefix is the route's path,
// such as "routes[2].".
func (d *decoder) applyPreset(route *policy.Rule, prefix string) {
	root, _ := parseDocument("", route.Preset.Settings())
	if root == nil {
		return // the route has no preset, or an unknown one that validation reports
	}
	root.setOrigin(d.origins[prefix+"preset"])
	var apply func(section *node, path string)
	apply = func(section *node, path string) {
		for _, p := range section.pairs {
			name := join(path, p.key)
			field := fieldAt(route, name)
			if _, own := d.origins[prefix+name]; field.Kind() == reflect.Struct && !isScalar(field.Type()) {
				apply(p.value, name)
			} else if !own && !d.failed[prefix+name] {
				d.decode(p.value, field, prefix+name)
			}
		}
	}
	apply(root, "")
	route.MethodsFromPreset = setByPreset(d.origins, prefix+"methods")
}

// setOrigin sets the origin of n and its descendants.
func (n *node) setOrigin(at Origin) {
	n.origin = at
	for _, p := range n.pairs {
		p.value.setOrigin(at)
	}
	for _, item := range n.items {
		item.setOrigin(at)
	}
}

// setByPreset reports whether the route setting at path has the value of the route's preset.
func setByPreset(origins map[string]Origin, path string) bool {
	route, name, _ := strings.Cut(path, ".")
	preset, ok := origins[route+".preset"]
	return ok && name != "preset" && origins[path] == preset
}
