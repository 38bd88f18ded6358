package config

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

const (
	oldStore = "store: {type: redis, key_prefix: 'old:', redis: {url: 'redis://cache'}}\n"
	newStore = "store: {type: redis, key_prefix: 'new:', redis: {url: 'redis://cache'}}\n"
	fromOld  = "migrate: {from: old.yaml}\n"
	oneRoute = "routes: [{name: pay, path: /pay}]\n"
)

// writeMigration writes new.yaml and old.yaml to a new directory, and returns the path of new.yaml.
func writeMigration(t *testing.T, newText, oldText string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{"new.yaml": newText, "old.yaml": oldText} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return filepath.Join(dir, "new.yaml")
}

func loadMigration(t *testing.T, newText, oldText string) *Config {
	t.Helper()
	cfg, err := Load(Sources{File: writeMigration(t, newText, oldText)})
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

func TestMigrateErrors(t *testing.T) {
	const fileStore = "store: {type: file, file: {path: /data/keys.db}}\n"
	for name, c := range map[string]struct{ newText, oldText, want string }{
		"to and from":         {newStore + "migrate: {to: old.yaml, from: old.yaml}", oldStore, "new.yaml:2:15: migrate.to: cannot be combined with from"},
		"from memory":         {newStore + fromOld, "store: {type: memory}", "migrate: does not work with the memory store"},
		"to memory":           {"store: {type: memory}\n" + fromOld, oldStore, "migrate: does not work with the memory store"},
		"same prefix":         {oldStore + fromOld, oldStore, "migrate: names a file with the same store"},
		"only a new timeout":  {strings.Replace(oldStore, "type:", "timeout: 3s, type:", 1) + fromOld, oldStore, "migrate: names a file with the same store"},
		"same path":           {fileStore + fromOld, strings.Replace(fileStore, "/keys", "/./keys", 1), "migrate: names a file with the same store"},
		"itself":              {newStore + "migrate: {from: new.yaml}", oldStore, "migrate: names a file with the same store"},
		"missing file":        {newStore + "migrate: {from: odl.yaml}", oldStore, "odl.yaml: read configuration"},
		"empty file":          {newStore + fromOld, "", "old.yaml:1:1: file is empty"},
		"not a mapping":       {newStore + fromOld, "- a", "old.yaml:1:1: "},
		"syntax error":        {newStore + fromOld, "store: {", "old.yaml:"},
		"invalid route":       {newStore + fromOld, oldStore + "routes: [{name: pay, path: /pay, ttl: soon}]", "old.yaml:2:39: routes[0].ttl: "},
		"invalid store":       {newStore + fromOld, "store: {type: redsi}", "old.yaml:1:15: store.type: "},
		"misspelled section":  {newStore + fromOld, oldStore + "rotues: []", "old.yaml:2:1: "},
		"undefined reference": {newStore + fromOld, "store: {type: redis, redis: {url: '${NO_SUCH_URL}'}}", "old.yaml:1:35: store.redis.url: "},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Load(Sources{File: writeMigration(t, c.newText, c.oldText)})
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got error %v, want one that contains %q", err, c.want)
			}
		})
	}
}

func TestMigrateUsesOnlyStoreDefaultsAndRoutes(t *testing.T) {
	cfg := loadMigration(t, newStore+fromOld+oneRoute+"defaults: {ttl: 1h}\nserver: {listen: ':1'}",
		oldStore+oneRoute+"defaults: {ttl: 2h}\nserver: {listen: nowhere}\nupstream: {url: '${NO_SUCH_URL}'}\nmigrate: {to: missing.yaml}")
	other := cfg.Other()
	if got := []string{cfg.Store.KeyPrefix, other.Store.KeyPrefix, cfg.Routes[0].TTL.String(), other.Routes[0].TTL.String(), cfg.Server.Listen}; !slices.Equal(got, []string{"new:", "old:", "1h0m0s", "2h0m0s", ":1"}) {
		t.Errorf("got settings %q, want each file's own", got)
	}
	if name := other.StoreName(); name != "redis store of old.yaml" || other.Other() != nil {
		t.Errorf("got store name %q and a third file %v", name, other.Other())
	}
}

func TestMigratePathIsRelativeToItsFile(t *testing.T) {
	file := writeMigration(t, newStore+fromOld, oldStore)
	t.Chdir(filepath.Dir(filepath.Dir(file)))
	relative := filepath.Join(filepath.Base(filepath.Dir(file)), "new.yaml")
	absolute := writeMigration(t, newStore+"migrate: {from: "+filepath.Join(filepath.Dir(file), "old.yaml")+"}", "")
	for _, name := range []string{file, relative, absolute} {
		if cfg, err := Load(Sources{File: name}); err != nil || cfg.Other().Store.KeyPrefix != "old:" {
			t.Errorf("%s: got error %v, want the old file to be loaded", name, err)
		}
	}
}

func TestMigrateRejectsOverrides(t *testing.T) {
	file := writeMigration(t, newStore+fromOld+oneRoute, oldStore+oneRoute)
	wantError := func(t *testing.T, flags map[string]*pflag.Flag, source string) {
		t.Helper()
		_, err := Load(Sources{File: file, Flags: flags})
		if err == nil || !strings.HasPrefix(err.Error(), source) || strings.Count(err.Error(), "cannot be overridden while migrate is set") != 1 {
			t.Errorf("got error %v, want one that rejects %s once", err, source)
		}
	}
	for name, value := range map[string]string{"IDEMPROXY_STORE_KEY_PREFIX": "x:", "IDEMPROXY_DEFAULTS_TTL": "1h", "IDEMPROXY_ROUTES_0_TTL": "1h"} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, value)
			wantError(t, nil, "environment "+name)
		})
	}
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.String("prefix", "", "")
	if err := flags.Parse([]string{"--prefix", "x:"}); err != nil {
		t.Fatal(err)
	}
	wantError(t, map[string]*pflag.Flag{"store.key_prefix": flags.Lookup("prefix")}, "flag --prefix")
}

func TestMigrateAllowsReferencesAndOtherOverrides(t *testing.T) {
	// Unless a file refers to it, a variable with this prefix must be a setting.
	t.Setenv("IDEMPROXY_OLD_URL", "redis://old")
	t.Setenv("IDEMPROXY_NEW_URL", "redis://new")
	t.Setenv("IDEMPROXY_SERVER_LISTEN", ":1")
	t.Setenv("IDEMPROXY_MIGRATE_FROM", "old.yaml")
	cfg := loadMigration(t, "store: {type: redis, redis: {url: '${IDEMPROXY_NEW_URL}'}}", "store: {type: redis, redis: {url: '${IDEMPROXY_OLD_URL}'}}")
	if cfg.Store.Redis.URL != "redis://new" || cfg.Other().Store.Redis.URL != "redis://old" || cfg.Server.Listen != ":1" {
		t.Error("a variable was not applied")
	}
}

func TestChangeInOtherFileNeedsRestart(t *testing.T) {
	cfg := loadMigration(t, newStore+fromOld, oldStore+oneRoute)
	for oldText, want := range map[string][]string{
		oldStore + oneRoute + "log: {level: warn}":    nil,
		oldStore + "routes: [{name: pay, path: /p2}]": {"migrate"},
	} {
		if got := cfg.Changes(loadMigration(t, newStore+fromOld, oldText)); !slices.Equal(got, want) || slices.ContainsFunc(got, Reloadable) {
			t.Errorf("%s: got changes %q, want %q", oldText, got, want)
		}
	}
}
