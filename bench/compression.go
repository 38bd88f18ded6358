package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// measureCompression compares temporary copies of the Redis subject s in paired rounds. Only
// encryption turns compression off, so the uncompressed copy pays for encryption instead.
func (b *bench) measureCompression(ctx context.Context, s *subject) error {
	defer b.stopFrom(len(b.processes))
	encryption := fmt.Sprintf(", encryption: {keys: [{id: bench, key: %q}]}", strings.Repeat("0123456789abcdef", 4))
	for i, variant := range []struct {
		response        *response
		label, settings string
	}{
		{express, ", encrypted instead of compressed", encryption},
		{express, ", compressed (default)", ""},
		{minimal, "", ""},
	} {
		c := &subject{name: fmt.Sprint("compression", i), title: variant.response.title + variant.label, path: guarded, store: s.store + variant.settings, setup: s.setup}
		if err := b.start(ctx, c); err != nil {
			return err
		}
		c.clients = variant.response.clients()
		b.compression = append(b.compression, c)
	}

	order, d := slices.Clone(b.compression), b.time/2
	for range b.rounds {
		slices.Reverse(order)
		for _, c := range order {
			err := b.drive(ctx, c, clients, d, func(l load) error {
				if err := l.measure(ctx, d/5, (*client).pay, new(samples)); err != nil { // warm-up
					return err
				}
				return l.measure(ctx, d, (*client).pay, &c.first)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *bench) compressionTable() string {
	var t table
	for _, s := range b.compression {
		t.add(s.title, formatDuration(median(s.first.cpu)), fmt.Sprintf("%.2f", cpuRatio(&s.first, &b.compression[0].first)))
	}
	return t.format("Response in Redis", "Proxy CPU per request", "Ratio to the first row")
}
