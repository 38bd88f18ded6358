package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Changes returns the paths of the settings whose effective values differ between c and next, in
// declaration order. If the length of a list changed, only the path of the list is reported. A
// change to the "defaults" section is reported only under the routes that inherit the changed
// setting, except for defaults.errors.page_file.
func (c *Config) Changes(next *Config) []string {
	var paths []string
	diff(reflect.ValueOf(*c), reflect.ValueOf(*next), "", func(path string) { paths = append(paths, path) })
	return slices.DeleteFunc(paths, func(path string) bool {
		return within("defaults", path) && path != defaultPageFile
	})
}

// Reloadable reports whether the setting at path can be changed without a restart.
func Reloadable(path string) bool {
	return slices.ContainsFunc([]string{
		"routes", "limits", "log.level", "log.access", defaultPageFile,
	}, func(section string) bool {
		return within(section, path)
	})
}

// within reports whether path refers to the given section or to a setting nested in it.
func within(section, path string) bool {
	rest, ok := strings.CutPrefix(path, section)
	if !ok {
		return false
	}
	return rest == "" || rest[0] == '.' || rest[0] == '['
}

// diff calls visit for each setting at or under path that differs between x and y.
func diff(x, y reflect.Value, path string, visit func(string)) {
	t := x.Type()
	switch {
	case isSections(t) && x.Len() == y.Len() && x.IsNil() == y.IsNil():
		for i := range x.Len() {
			diff(x.Index(i), y.Index(i), fmt.Sprintf("%s[%d]", path, i), visit)
		}
	case t.Kind() == reflect.Struct && !isScalar(t):
		for i, name := range fieldNames(t) {
			if mustStayImplicit(x, name) != mustStayImplicit(y, name) {
				visit(join(path, name)) // the values may be equal, but their meaning is not
			} else {
				diff(nthField(x, i), nthField(y, i), join(path, name), visit)
			}
		}
	case !reflect.DeepEqual(x.Interface(), y.Interface()):
		visit(path)
	}
}
