package config

import (
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// FileVariable names the configuration file where no flag does.
const FileVariable = "IDEMPROXY_CONFIG"

// imageTagVariable is ignored, because deployments commonly use it to select a release.
const imageTagVariable = "IDEMPROXY_VERSION"

// envName is the environment variable of a setting: routes[0].ttl is
// IDEMPROXY_ROUTES_0_TTL.
func envName(path string) string {
	return "IDEMPROXY_" + strings.ToUpper(strings.NewReplacer("[", "_", "].", "_", "]", "", ".", "_").Replace(path))
}

// ofKubernetes are the variables that it makes in every pod for Services whose names begin
// with idemproxy.
var ofKubernetes = regexp.MustCompile(`^IDEMPROXY(_.+)?(_SERVICE_HOST=|_SERVICE_PORT(_.+)?=|_PORT=(tcp|udp)://|_PORT_[0-9]+_(TCP|UDP)(_.+)?=)`)

// checkEnvironment finds variables with our prefix that had no effect: they name no setting, and
// the file doesn't refer to them. environment has the form of os.Environ.
func (d *decoder) checkEnvironment(cfg Config, environment []string) {
	known := variables(&cfg)
	var idle []string
	for _, entry := range environment {
		name, _, _ := strings.Cut(entry, "=")
		ours := strings.HasPrefix(strings.ToUpper(name), envName(""))
		if ours && name != imageTagVariable && !slices.Contains(known, name) && !d.expanded[name] && !ofKubernetes.MatchString(entry) {
			idle = append(idle, name)
		}
	}
	if len(idle) == 0 {
		return
	}
	// What is suggested may be the first element of a list.
	extend(reflect.ValueOf(&cfg).Elem(), "", d.rule, func(_ reflect.Value, path string) bool { return strings.HasSuffix(path, "[0]") })
	// Never suggest a rule's version: set to a release number, it would discard all keys at every upgrade.
	known = slices.DeleteFunc(variables(&cfg), func(name string) bool { return strings.HasSuffix(name, "_VERSION") })
	for _, name := range idle {
		message := "has no effect, because no setting has this name; "
		if meant := meantVariable(name, known); meant != "" {
			message += "did you mean " + meant + "? "
		}
		d.faults = append(d.faults, Diagnostic{Origin{Source: "environment " + name}, "", message + "docs/configuration.md lists the settings"})
	}
}

// variables are the names that have a meaning.
func variables(cfg *Config) []string {
	names := []string{FileVariable}
	leaves(reflect.ValueOf(cfg).Elem(), "", func(path string, _ reflect.Value) { names = append(names, envName(path)) })
	return names
}

// usual are words that others use for ours.
var usual = strings.NewReplacer("_PORT", "_LISTEN", "_ADDRESS", "_LISTEN", "_ADDR", "_LISTEN", "_HOST", "_URL",
	"_BACKEND", "_UPSTREAM", "_TARGET", "_UPSTREAM", "_DATABASE", "_POSTGRES")

// meantVariable is the known name that another probably stands for, or "": a typo's, or the
// shortest that has all its words.
func meantVariable(name string, known []string) string {
	lower := make([]string, len(known))
	for i := range known {
		lower[i] = strings.ToLower(known[i])
	}
	if typo := nearest(name, lower); typo != "" {
		return strings.ToUpper(typo)
	}
	best, words := "", strings.Split(usual.Replace(strings.ToUpper(name)), "_")
	for _, k := range known {
		has := strings.Split(k, "_")
		missing := slices.ContainsFunc(words, func(word string) bool { return !slices.Contains(has, word) })
		if (!missing || strings.HasPrefix(name, k+"_")) && (best == "" || len(has) < strings.Count(best, "_")+1) {
			best = k
		}
	}
	return best
}
