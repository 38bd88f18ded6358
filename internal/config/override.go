package config

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"github.com/spf13/viper"

	"idemproxy/internal/dedup/policy"
)

// override applies environment variables and flags to every setting at or under path. Viper is used
// only to decide the precedence between variables and flags. The file is not read with Viper, which
// ignores case, splits keys at dots, and guesses types.
func (d *decoder) override(value reflect.Value, path string, flags map[string]*pflag.Flag) {
	d.extend(value, path)
	v := viper.NewWithOptions(viper.KeyDelimiter("\n"))
	v.AllowEmptyEnv(true)
	walkLeaves(value, path, func(path string, field reflect.Value) {
		if _, set := os.LookupEnv(envName(path)); !set && flags[path] == nil {
			return // Viper would keep a binding for each setting of each route
		}
		origin := Origin{Source: "environment " + envName(path)}
		_ = v.BindEnv(path, envName(path)) // fails only if called without arguments
		if flag := flags[path]; flag != nil {
			_ = v.BindPFlag(path, flag) // fails only with a nil flag
			if flag.Changed {
				origin = Origin{Source: "flag --" + flag.Name}
			}
		}
		if !v.IsSet(path) {
			return
		}
		maps.DeleteFunc(d.origins, func(p string, _ Origin) bool { return within(path, p) })
		maps.DeleteFunc(d.failed, func(p string, _ bool) bool { return within(path, p) })
		d.decode(textNode(field.Type(), v.GetString(path), origin), field, path)
		// As in the file, the enclosing lists and sections count as set, so no default or preset
		// replaces them.
		for at := parent(path); at != ""; at = parent(at) {
			d.origins[at] = cmp.Or(d.origins[at], origin)
		}
	})
}

// extend adds the elements that environment variables name to every list of sections at or under
// path. As in the file, such elements replace a list that a route has inherited from the "defaults"
// section.
func (d *decoder) extend(value reflect.Value, path string) {
	t := value.Type()
	switch {
	case isSections(t):
		added := func(i int) (reflect.Value, bool) {
			item := newElement(t.Elem(), d.rule)
			at := fmt.Sprintf("%s[%d]", path, i)
			d.extend(item, at)
			return item, inEnvironment(item, at)
		}
		list := reflect.AppendSlice(reflect.Zero(t), value) // a copy, because the list may be inherited
		if _, own := d.origins[path]; !own && list.Len() > 0 {
			if _, named := added(0); named {
				list = reflect.Zero(t)
			}
		}
		for i := range list.Len() {
			d.extend(list.Index(i), fmt.Sprintf("%s[%d]", path, i))
		}
		for item, named := added(list.Len()); named; item, named = added(list.Len()) {
			list = reflect.Append(list, item)
		}
		value.Set(list)
	case t.Kind() == reflect.Struct && !isScalar(t):
		for i, name := range fieldNames(t) {
			d.extend(nthField(value, i), join(path, name))
		}
	}
}

// inEnvironment reports whether an environment variable names a setting at or under path.
func inEnvironment(value reflect.Value, path string) (named bool) {
	walkLeaves(value, path, func(path string, _ reflect.Value) {
		_, set := os.LookupEnv(envName(path))
		named = named || set
	})
	return named
}

// newElement returns the initial value of a list element. A route starts as a copy of the given
// rule, and any other element starts as the zero value.
func newElement(t reflect.Type, rule *policy.Rule) reflect.Value {
	item := reflect.New(t).Elem()
	if route, ok := item.Addr().Interface().(*policy.Rule); ok {
		*route = *rule
	}
	return item
}

// textNode converts the value of an environment variable or flag to a node. Lists (a,b) and maps
// (a=b,c=d) are comma-separated. ${VAR} is not expanded.
func textNode(t reflect.Type, text string, origin Origin) *node {
	value := func(text string) *node {
		return &node{kind: scalar, origin: origin, text: strings.ReplaceAll(text, "${", "$${")}
	}
	if isScalar(t) {
		return value(text)
	}
	n := &node{kind: sequence, origin: origin}
	if t.Kind() == reflect.Map {
		n.kind = mapping
	}
	if strings.TrimSpace(text) == "" {
		return n
	}
	for item := range strings.SplitSeq(text, ",") {
		n.items = append(n.items, value(strings.TrimSpace(item)))
		key, entry, given := strings.Cut(item, "=")
		p := pair{strings.TrimSpace(key), origin, value(strings.TrimSpace(entry))}
		if !given {
			p.value.kind = null
		}
		n.pairs = append(n.pairs, p)
	}
	return n
}

// walkLeaves calls visit for every setting at or under path that is a scalar, a list of scalars, or
// a map.
func walkLeaves(value reflect.Value, path string, visit func(string, reflect.Value)) {
	switch {
	case isSections(value.Type()):
		for i := range value.Len() {
			walkLeaves(value.Index(i), fmt.Sprintf("%s[%d]", path, i), visit)
		}
	case value.Kind() == reflect.Struct && !isScalar(value.Type()):
		for i, name := range fieldNames(value.Type()) {
			if !misplaced(path, name) {
				walkLeaves(nthField(value, i), join(path, name), visit)
			}
		}
	default:
		visit(path, value)
	}
}

// misplaced reports whether name is a route-only setting that appears in the "defaults" section.
func misplaced(path, name string) bool {
	return path == "defaults" && slices.Contains(routeOnlyKeys(), name)
}
