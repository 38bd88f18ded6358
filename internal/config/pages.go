package config

import (
	"fmt"

	"idemproxy/internal/proxy/problem"
)

// defaultPageFile is the only setting in the "defaults" section that also applies to requests that
// match no route.
const defaultPageFile = "defaults.errors.page_file"

// CheckPages loads the templates that errors.page_file names. A non-nil error has type *Error.
//
// Load does not call CheckPages, so that commands such as "keys" work without access to these
// files.
func (c *Config) CheckPages() error {
	var diags []Diagnostic
	checked := map[string]bool{"": true}
	check := func(path, file string) {
		if checked[file] {
			return
		}
		checked[file] = true
		if err := problem.CheckPage(file); err != nil {
			diags = append(diags, Diagnostic{nearestOrigin(c.origins, path), path, err.Error()})
		}
	}
	check(defaultPageFile, c.Defaults.Errors.PageFile)
	for i := range c.Routes {
		check(fmt.Sprintf("routes[%d].errors.page_file", i), c.Routes[i].Errors.PageFile)
	}
	return NewError(diags...)
}
