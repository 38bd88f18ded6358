package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"idemproxy/internal/config"
	"idemproxy/internal/proxy"
)

// explained is what explain says; --json prints it as it is.
type explained struct {
	Request     string           `json:"request"`
	Route       string           `json:"route,omitempty"`
	DefinedAt   string           `json:"defined_at,omitempty"`
	Others      []otherRoute     `json:"others"`
	Settings    []config.Setting `json:"settings,omitempty"`
	Key         string           `json:"key,omitempty"`
	Scope       []string         `json:"scope,omitempty"`
	Fingerprint string           `json:"fingerprint,omitempty"`
	Covers      string           `json:"fingerprint_covers,omitempty"`
	StoreKey    string           `json:"store_key,omitempty"`
	KeyHash     string           `json:"key_hash,omitempty"`
	Result      string           `json:"result,omitempty"`
}

type otherRoute struct {
	Route string `json:"route"`
	Why   string `json:"why"`
	Close bool   `json:"close"`
}

var errNoRequest = errors.New("name the request by a method and a path (or a URL), such as POST /api/payments?x=1")

func newExplain() *cobra.Command {
	var s settings
	var headers []string
	var body string
	var asJSON, all bool
	cmd := &cobra.Command{
		Use:   "explain METHOD PATH",
		Short: "Say what the configuration makes of a request",
		Long: `Say which route guards a request and which others came close, the settings and where each
was set, the scope, the fingerprint and the key in the store. Nothing is sent and no store is
opened; no value of a header is printed.`,
		Example: "  idemproxy explain -c idemproxy.yaml POST /api/payments -H 'Idempotency-Key: k1' -H 'X-Account: a' --body payment.json",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 {
				return errNoRequest
			}
			return nil
		},
		RunE: running(func(cmd *cobra.Command, args []string) error {
			cfg, err := s.load()
			if err != nil {
				return err
			}
			r, content, err := explainable(cmd.Context(), args[0], args[1], headers, body)
			if err != nil {
				return err
			}
			e := explain(cfg, r, content)
			if asJSON {
				return printJSON(cmd.OutOrStdout(), e)
			}
			return e.print(cmd.OutOrStdout(), all)
		}),
	}
	s.addConfig(cmd)
	s.addOverrides(cmd)
	cmd.Flags().StringArrayVarP(&headers, "header", "H", nil, "a `header` of the request, as 'Name: value'; may be repeated")
	cmd.Flags().StringVar(&body, "body", "", "`file` with the body of the request, - for standard input")
	cmd.Flags().BoolVar(&all, "all", false, "also print the settings that have their default")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON, with all settings")
	return cmd
}

// explainable makes the request to explain.
func explainable(ctx context.Context, method, target string, headers []string, body string) (*http.Request, []byte, error) {
	content, err := readBody(body)
	if err != nil {
		return nil, nil, err
	}
	r, err := http.NewRequestWithContext(ctx, method, "", bytes.NewReader(content))
	if err == nil {
		r.URL, err = url.ParseRequestURI(target) // as a server does: //a/b is a path
	}
	if err != nil || !strings.HasPrefix(r.URL.Path, "/") {
		return nil, nil, usageError{errNoRequest}
	}
	r.Host, r.RequestURI = r.URL.Host, target
	if r.URL.IsAbs() {
		r.RequestURI = r.URL.RequestURI()
	}
	if r.Header, err = headerFlags("--header", headers); err != nil {
		return nil, nil, err
	}
	if host := r.Header.Get("Host"); host != "" {
		r.Host = host
		r.Header.Del("Host")
	}
	return r, content, nil
}

// readBody reads the file that a flag names: - is standard input, and "" none.
func readBody(file string) (content []byte, err error) {
	switch file {
	case "":
	case "-":
		content, err = io.ReadAll(os.Stdin)
	default:
		content, err = os.ReadFile(file)
	}
	if err != nil {
		return nil, fmt.Errorf("read the body: %w", err)
	}
	return content, nil
}

// headerFlags reads the values of a flag for headers.
func headerFlags(flag string, lines []string) (http.Header, error) {
	header := http.Header{}
	for _, line := range lines {
		name, value, ok := strings.Cut(line, ":")
		if !ok || name == "" {
			return nil, usageError{fmt.Errorf("%s: a header is written 'Name: value'", flag)}
		}
		header.Add(name, strings.TrimSpace(value))
	}
	return header, nil
}

func explain(cfg *config.Config, r *http.Request, body []byte) explained {
	e := explained{Request: r.Method + " " + r.URL.Path}
	found := proxy.Explain(cfg.Routes, r, body)
	for _, o := range found.Others {
		e.Others = append(e.Others, otherRoute{cfg.Routes[o.Route].Name, o.Why, o.Close})
	}
	if found.Route < 0 {
		e.Result = "passes through unguarded"
		if found.Rejection != nil {
			e.refused(found.Rejection)
		}
		return e
	}
	rule := &cfg.Routes[found.Route]
	e.Route, e.DefinedAt = rule.Name, cfg.Origin(fmt.Sprintf("routes[%d]", found.Route))
	e.Settings = cfg.RouteSettings(found.Route)
	e.operation(cfg, rule, r, body, found)
	return e
}

// print writes the explanation for people. What has its default comes last, and only if all is true.
func (e explained) print(w io.Writer, all bool) error {
	out := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	if e.Route == "" {
		fmt.Fprintf(out, "%s: no route guards it; it %s\n", e.Request, e.Result)
	} else {
		fmt.Fprintf(out, "%s: route %s (%s)\n", e.Request, e.Route, e.DefinedAt)
	}
	heading := "\nOther routes that came close\n"
	for _, o := range e.Others {
		if o.Close {
			fmt.Fprintf(out, "%s  %s\t%s\n", heading, o.Route, o.Why)
			heading = ""
		}
	}
	if e.Route == "" {
		return out.Flush()
	}
	e.printSettings(out, all)
	fmt.Fprintln(out, "\nThis request")
	row := func(name, text string) {
		if text != "" {
			fmt.Fprintf(out, "  %s\t%s\n", name, text)
		}
	}
	row("key", e.Key)
	for _, part := range e.Scope {
		row("scope", part)
	}
	row("fingerprint", e.Fingerprint)
	row("", "of "+e.Covers)
	row("store key", e.StoreKey)
	row("key_hash in logs", e.KeyHash)
	row("result", e.Result)
	return out.Flush()
}

func (e explained) printSettings(w io.Writer, all bool) {
	fmt.Fprintln(w, "\nSettings")
	var defaults []string
	for _, s := range e.Settings {
		line := fmt.Sprintf("  %s\t%s\t%s\n", s.Path, value(s.Value), s.From)
		if s.From == "default" {
			defaults = append(defaults, line)
		} else {
			fmt.Fprint(w, line)
		}
	}
	if !all {
		defaults = []string{fmt.Sprintf("  and %d that have their default: see --all\n", len(defaults))}
	}
	fmt.Fprint(w, strings.Join(defaults, ""))
}

// value is a setting on one line.
func value(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		return "(" + err.Error() + ")"
	}
	if s, ok := v.(string); ok && s != "" {
		return s
	}
	return string(text)
}
