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
	"strconv"
	"strings"
	"time"

	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/proxy/control"
	"idemproxy/internal/store/driver"
)

// controlClient asks the control listener of a running proxy, as
// docs/control-api.md says.
type controlClient struct {
	name  string // of who is asked, for errors
	base  *url.URL
	token string
	http  *http.Client
}

// newControlClient asks at a URL, or a host:port, with the token in a file if there is one.
func newControlClient(address, tokenFile string) (*controlClient, error) {
	if !strings.Contains(address, "://") {
		address = "http://" + address
	}
	base, err := url.Parse(address)
	if err != nil || base.Host == "" || base.Scheme != "http" && base.Scheme != "https" {
		return nil, usageError{errors.New("--control: must be a URL such as http://127.0.0.1:9091")}
	}
	c := &controlClient{name: "control listener, the address in control.listen of the running proxy", base: base, http: &http.Client{
		Transport:     &http.Transport{},
		Timeout:       30 * time.Second,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if tokenFile != "" {
		if c.token, err = control.ReadToken(tokenFile); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// newLocalClient asks the proxy that takes requests on an address; see control.LocalClient.
func newLocalClient(listen string) (*controlClient, error) {
	client, err := control.LocalClient(listen)
	if err != nil {
		return nil, err
	}
	client.Timeout = 30 * time.Second
	return &controlClient{name: "the proxy, which listens to root and to its own user", base: &url.URL{Scheme: "http", Host: "localhost"}, http: client}, nil
}

const keysPath = "/api/keys"

// Show implements keysAPI.
func (c *controlClient) Show(ctx context.Context, id driver.ID, response bool) (k keyadmin.KeyDetails, err error) {
	query := url.Values{}
	if response {
		query.Set("body", "1")
	}
	err = c.call(ctx, http.MethodGet, keysPath+"/"+string(id), query, nil, &k)
	return k, err
}

// List implements keysAPI.
func (c *controlClient) List(ctx context.Context, f keyadmin.Filter, cursor string, limit int) (page keyadmin.KeyPage, err error) {
	err = c.call(ctx, http.MethodGet, keysPath, filterQuery(f, cursor, limit), nil, &page)
	return page, err
}

// Resolve implements keysAPI.
func (c *controlClient) Resolve(ctx context.Context, r keyadmin.Resolution) (done keyadmin.ResolveResult, err error) {
	body, err := json.Marshal(r)
	if err != nil {
		return done, fmt.Errorf("write request to control listener: %w", err)
	}
	err = c.call(ctx, http.MethodPost, keysPath+"/resolve", nil, body, &done)
	return done, err
}

// Remove implements keysAPI.
func (c *controlClient) Remove(ctx context.Context, seen keyadmin.KeyRef) (k keyadmin.KeyDetails, err error) {
	query := url.Values{}
	if !seen.Since.IsZero() {
		query.Set("since", seen.Since.Format(time.RFC3339Nano))
	}
	err = c.call(ctx, http.MethodDelete, keysPath+"/"+string(seen.ID), query, nil, &k)
	return k, err
}

// Purge implements keysAPI.
func (c *controlClient) Purge(ctx context.Context, f keyadmin.Filter, cursor string, limit int) (done keyadmin.PurgeResult, err error) {
	err = c.call(ctx, http.MethodDelete, keysPath, filterQuery(f, cursor, limit), nil, &done)
	return done, err
}

func filterQuery(f keyadmin.Filter, cursor string, limit int) url.Values {
	query := url.Values{"limit": {strconv.Itoa(limit)}}
	set := func(name, value string) {
		if value != "" {
			query.Set(name, value)
		}
	}
	set("state", string(f.State))
	set("route", f.Route)
	set("cause", f.Cause)
	set("cursor", cursor)
	if f.OlderThan > 0 {
		query.Set("older_than", f.OlderThan.String())
	}
	if f.Since > 0 {
		query.Set("since", f.Since.String())
	}
	return query
}

// call asks for something. It fills in the result, if there is one, with an error as far as it is known all the same.
func (c *controlClient) call(ctx context.Context, method, path string, query url.Values, body []byte, result any) error {
	res, err := c.send(ctx, method, path, query, body)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if err := refusal(res, result); err != nil || result == nil {
		return err
	}
	if err := json.NewDecoder(res.Body).Decode(result); err != nil {
		return fmt.Errorf("read response of control listener: is %s the control listener of idemproxy? %w", c.base.Host, err)
	}
	return nil
}

// send returns the response, which may be a refusal.
func (c *controlClient) send(ctx context.Context, method, path string, query url.Values, body []byte) (*http.Response, error) {
	target := c.base.JoinPath(path)
	target.RawQuery = query.Encode()
	req, err := http.NewRequestWithContext(ctx, method, target.String(), bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", c.name, err)
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	res, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", c.name, err)
	}
	return res, nil
}

// refusal is what a response says is wrong; nil if nothing is.
func refusal(res *http.Response, result any) error {
	if res.StatusCode == http.StatusOK {
		return nil
	}
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return fmt.Errorf("read response of control listener: %w", err)
	}
	problem := struct {
		Code, Detail string
		Result       any
	}{Result: result}
	_ = json.Unmarshal(body, &problem) // what is no problem of ours has no code
	if known := control.ErrorOf(problem.Code); known != nil {
		return known
	}
	switch status := res.StatusCode; {
	case status == http.StatusUnauthorized:
		return errors.New("the control listener rejected the token: check that the proxy's control.token_file exists, and pass the same token with --token-file")
	case status == http.StatusForbidden && (problem.Code == "" || problem.Code == "read_only"):
		return errors.New("without a token the control listener changes nothing and shows no recorded response: set control.token_file, and give --token-file")
	case problem.Code != "":
		return fmt.Errorf("the proxy refuses: %s: %s", plain(problem.Code), plain(problem.Detail))
	default:
		return fmt.Errorf("the control listener responds with %d; is this the address in control.listen?", status)
	}
}
