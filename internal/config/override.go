package config

import (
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

// override writes environment and flags over everything at and below a value. A viper
// decides between the two. It is given each key explicitly and sees no file, since it folds
// case, splits keys at dots and guesses types.
func (d *decoder) override(value reflect.Value, path string, flags map[string]*pflag.Flag) {
	extend(value, path, d.rule, func(item reflect.Value, path string) bool {
		named := ""
		leaves(item, path, func(path string, _ reflect.Value) {
			if _, set := os.LookupEnv(envName(path)); set && named == "" {
				named = envName(path)
			}
		})
		if named != "" {
			d.origins[path] = Origin{Source: "environment " + named}
		}
		return named != ""
	})
	v := viper.NewWithOptions(viper.KeyDelimiter("\n"))
	v.AllowEmptyEnv(true)
	leaves(value, path, func(path string, field reflect.Value) {
		origin := Origin{Source: "environment " + envName(path)}
		_ = v.BindEnv(path, envName(path)) // fails without a key only
		if flag := flags[path]; flag != nil {
			_ = v.BindPFlag(path, flag) // fails without a flag only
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
	})
}

// extend appends elements to every list of sections at and below a value, as long as one more is
// wanted. What it changes is shared with no other value.
func extend(value reflect.Value, path string, rule *policy.Rule, wanted func(item reflect.Value, path string) bool) {
	switch t := value.Type(); {
	case isSections(t):
		value.Set(reflect.AppendSlice(reflect.Zero(t), value))
		for i := 0; ; i++ {
			at := fmt.Sprintf("%s[%d]", path, i)
			if i < value.Len() {
				extend(value.Index(i), at, rule, wanted)
				continue
			}
			item := element(t.Elem(), rule)
			extend(item, at, rule, wanted)
			if !wanted(item, at) {
				return
			}
			value.Set(reflect.Append(value, item))
		}
	case t.Kind() == reflect.Struct && !isScalar(t):
		for i, name := range fieldNames(t) {
			if name != "" {
				extend(value.Field(i), join(path, name), rule, wanted)
			}
		}
	}
}

// element is what an element of a list is before anything is set.
func element(t reflect.Type, rule *policy.Rule) reflect.Value {
	item := reflect.New(t).Elem()
	if route, ok := item.Addr().Interface().(*policy.Rule); ok {
		*route = *rule
	}
	return item
}

// textNode is what environment and flags say, as a file would have it. Lists have commas
// (a,b), and so have tables (a=b,c=d). No ${VAR} is expanded.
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

// leaves visits every setting at and below a value: what has a single value or is a
// list of such.
func leaves(value reflect.Value, path string, visit func(string, reflect.Value)) {
	switch {
	case isSections(value.Type()):
		for i := range value.Len() {
			leaves(value.Index(i), fmt.Sprintf("%s[%d]", path, i), visit)
		}
	case value.Kind() == reflect.Struct && !isScalar(value.Type()):
		for i, name := range fieldNames(value.Type()) {
			if name != "" && !misplaced(path, name) {
				leaves(value.Field(i), join(path, name), visit)
			}
		}
	default:
		visit(path, value)
	}
}

// misplaced reports whether a key stands in defaults and belongs to a single route.
func misplaced(path, name string) bool {
	return path == "defaults" && slices.Contains(ownKeys(), name)
}
