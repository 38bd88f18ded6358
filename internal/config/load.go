package config

import (
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
)

// Sources are where a configuration comes from, besides the environment.
type Sources struct {
	// File is read if it is named; it is also its name in faults.
	File string
	// Text is read instead where no File is named.
	Text string
	// Flags maps the path of a setting to the flag that overrides it, if it was given.
	Flags map[string]*pflag.Flag
}

// maxFile bounds a file: a wrong one must not take a running proxy's memory and time.
const maxFile = 4 << 20

func readFile(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err == nil && len(data) > maxFile {
		err = fmt.Errorf("it is larger than %v, and no configuration", setting.Size(maxFile))
	}
	return data, err
}

// Load reads a configuration and checks it. Its error is an *Error.
func Load(from Sources) (*Config, error) {
	name, data := "built-in configuration", []byte(from.Text)
	if from.File != "" {
		var err error
		if data, err = readFile(from.File); err != nil {
			return nil, &Error{Diagnostics: []Diagnostic{{Origin{Source: from.File}, "", "read configuration: " + err.Error()}}}
		}
		name = from.File
	}
	root, faults := document(name, data)
	isEmpty := root == nil || root.kind == null
	switch {
	case root == nil && len(faults) > 0:
		return nil, &Error{Diagnostics: sorted(faults)} // nothing was understood: what else is wrong can't be said
	case isEmpty && len(faults) == 0 && from.File != "":
		return nil, &Error{Diagnostics: []Diagnostic{{Origin{name, 1, 1}, "", "is empty, as a file that was cut off is; a configuration that guards nothing says `routes: []`"}}}
	}
	cfg := Default()
	d := &decoder{
		rule:     &cfg.Defaults,
		origins:  map[string]Origin{"": {name, 1, 1}},
		expanded: map[string]bool{},
		failed:   map[string]bool{},
		faults:   faults,
	}
	cfg.origins = d.origins
	d.all(root, &cfg, from.Flags)
	d.checkEnvironment(cfg, os.Environ())
	d.check(&cfg)
	if len(d.faults) > 0 {
		return nil, &Error{Diagnostics: sorted(d.faults), Understood: &cfg}
	}
	return &cfg, nil
}

// all reads every source over cfg. Defaults are complete before the first route starts
// from them.
func (d *decoder) all(root *node, cfg *Config, flags map[string]*pflag.Flag) {
	defaults := reflect.ValueOf(&cfg.Defaults).Elem()
	if root != nil {
		if p, ok := root.get("defaults"); ok {
			d.decode(p.value, defaults, "defaults")
			root.pairs = slices.DeleteFunc(root.pairs, func(p pair) bool { return p.key == "defaults" })
		}
	}
	d.override(defaults, "defaults", flags)
	whole := reflect.ValueOf(cfg).Elem()
	if root != nil && root.kind != null {
		d.decode(root, whole, "")
	}
	d.override(whole, "", flags)
	for i := range cfg.Routes {
		route, prefix := &cfg.Routes[i], fmt.Sprintf("routes[%d].", i)
		if route.TTL > 0 && cfg.Origin(prefix+"lease") == "default" {
			route.Lease = min(route.Lease, route.TTL/2)
		}
		d.exclude(route, prefix)
	}
}

// exclude takes from a route what it has from defaults and its own settings exclude.
func (d *decoder) exclude(route *policy.Rule, prefix string) {
	leaves(reflect.ValueOf(route).Elem(), "", func(by string, _ reflect.Value) {
		at, own := d.origins[prefix+by]
		if !own {
			return
		}
		for _, setting := range route.Excludes(by) {
			field := fieldAt(route, setting)
			if _, own := d.origins[prefix+setting]; !own && !field.IsZero() {
				field.SetZero()
				d.origins[prefix+setting] = at
			}
		}
	})
}

// fieldAt is the field of a setting, such as fingerprint.body.
func fieldAt(rule *policy.Rule, setting string) reflect.Value {
	v := reflect.ValueOf(rule).Elem()
	for name := range strings.SplitSeq(setting, ".") {
		v = v.Field(slices.Index(fieldNames(v.Type()), name))
	}
	return v
}

// check adds what the packages find wrong, each at its setting or the nearest place
// around it. What routes took from defaults is said there, once.
func (d *decoder) check(cfg *Config) {
	said := map[setting.Error]bool{}
	wrong := slices.Collect(maps.Keys(d.failed))
	for _, f := range cfg.Validate() {
		at := setting.Error{Path: cfg.given(f.Path), Message: f.Message}
		if said[at] || d.unread(f.Path) || follows(f, wrong) {
			continue
		}
		said[at] = true
		wrong = append(wrong, f.Path)
		if at.Path != f.Path {
			route, _, _ := strings.Cut(f.Path, ".")
			f.Message += " (in " + route + ")"
		}
		d.faults = append(d.faults, Diagnostic{placeOf(d.origins, at.Path), at.Path, f.Message})
	}
}

// follows reports whether a fault speaks of another setting of its section that is wrong: once that is
// right, the fault may be gone.
func follows(f setting.Error, wrong []string) bool {
	return slices.ContainsFunc(wrong, func(path string) bool {
		around := parent(path)
		name := strings.TrimPrefix(path[len(around):], ".")
		return path != f.Path && (around == f.Path || around == parent(f.Path)) && strings.Contains(f.Message, " "+name)
	})
}

// placeOf is where a setting was given, or something in it, or the nearest around it.
func placeOf(origins map[string]Origin, path string) Origin {
	if at, set := origins[path]; set {
		return at
	}
	for _, p := range slices.Sorted(maps.Keys(origins)) {
		if strings.HasPrefix(p, path+".") {
			return origins[p]
		}
	}
	if path == "" {
		return Origin{}
	}
	return placeOf(origins, parent(path))
}

// unread reports whether a setting, or one around it, could not be read, which was said already.
func (d *decoder) unread(path string) bool {
	for at := path; at != ""; at = parent(at) {
		_, field, ofRoute := strings.Cut(at, "].")
		if d.failed[at] || ofRoute && d.failed["defaults."+field] {
			return true
		}
		if _, own := d.origins[at]; own {
			return false
		}
	}
	return false
}
