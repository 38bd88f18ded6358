package filestore

import (
	"strings"

	"idemproxy/internal/config/setting"
)

// Config says which file the store of one machine is.
type Config struct {
	// Path is the file. One process can have it open at a time.
	Path string `yaml:"path"`
	// MaxSize is how large the file may become before new claims are refused; what is
	// claimed may end beyond it. 0 means as large as the disk.
	MaxSize setting.Size `yaml:"max_size"`
}

// DefaultConfig is the section of an empty configuration.
func DefaultConfig() Config { return Config{Path: "/var/lib/idemproxy/idemproxy.db"} }

// Validate returns what is wrong with the section.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	f.Require(c.Path != "" && !strings.ContainsRune(c.Path, 0), "path", "must be the path of a file")
	f.Require(c.MaxSize == 0 || c.MaxSize >= setting.MiB, "max_size", "must be at least 1MiB, or 0 for no bound but the disk's")
	return f
}
