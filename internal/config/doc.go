// Package config loads a validated Config from a YAML file, environment variables, and command-line
// flags. It reports all errors together, each with its position.
//
// Flags take precedence over the environment, the environment over the file, and the file over
// defaults. Each package defines its own section, defaults, and validation; this package decodes
// and combines them. Loading has no side effects, opens no connections, and reads no file other
// than the configuration file.
//
// The file is a single UTF-8 YAML document. Anchors, aliases, and merge keys are supported. Tags,
// additional documents, unknown settings, and duplicate settings are errors. An empty section keeps
// its defaults, but a setting without a value is an error because its intent is ambiguous.
//
// An IDEMPROXY_ environment variable that matches no setting is also an error, unless the file
// references it, Kubernetes injected it for a Service, or it is IDEMPROXY_VERSION.
package config
