package page

import (
	"bytes"
	"fmt"
	"image"
	"image/color"
	"image/png"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	screenshotWidth   = 1100
	maxScreenshotSize = 150 << 10 // bytes
)

// TestScreenshots checks the screenshots in the documentation. To regenerate them, run:
//
//	UPDATE_GOLDEN=1 make test SUITE=page ARGS='-run Screenshots'
func TestScreenshots(t *testing.T) {
	for _, shot := range []struct {
		name, page string
		take       func(*testing.T) []byte
	}{
		{"control-page.png", "docs/reference/control-api.md", captureStatusPage},
		{"demo.png", "README.md", captureDemo},
	} {
		t.Run(shot.name, func(t *testing.T) {
			file := "../../../docs/" + shot.name
			if os.Getenv("UPDATE_GOLDEN") != "" {
				if err := os.WriteFile(file, shot.take(t), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			raw, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if c, err := png.DecodeConfig(bytes.NewReader(raw)); err != nil || c.Width != screenshotWidth || len(raw) > maxScreenshotSize {
				t.Errorf("got %d bytes, width %d (%v), want width %d and at most %d bytes", len(raw), c.Width, err, screenshotWidth, maxScreenshotSize)
			}
			text, err := os.ReadFile("../../../" + shot.page)
			if err != nil || !strings.Contains(string(text), "/"+shot.name+")") {
				t.Errorf("%s does not include the screenshot (%v)", shot.page, err)
			}
		})
	}
}

// captureDemo captures the demo's first two experiments, after they have run.
func captureDemo(t *testing.T) []byte {
	b := open(t, startDemo(t), "/", "")
	for _, card := range []string{"#twice-unguarded", "#twice-guarded", "#timeout-unguarded", "#timeout-guarded"} {
		b.click(card + " button")
		b.waitText(card+" .charges", "charge")
	}
	js[bool](b, `document.querySelectorAll('main > h2:nth-of-type(3), main > h2:nth-of-type(3) ~ *, nav, footer').forEach((e) => e.remove()) || true`)
	js[bool](b, "document.activeElement.blur() || true")
	b.resize(screenshotWidth, 400)
	return quantize(t, b.screenshot("picture"))
}

// captureStatusPage captures the status page after about 55 seconds of varying traffic.
func captureStatusPage(t *testing.T) []byte {
	const payment = `{"ref": "ORDER-1"}`
	u := newUpstream(t)
	twoRoutes := strings.Join(strings.Split(routes, "\n")[:3], "\n")
	p := start(t, setup{upstream: u.URL, routes: strings.Replace(twoRoutes, "ttl: 24h", "ttl: 24h, reference: {json: /ref}", 1)})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	p.mustSend(t, 201, "/api/payments", "pay", payment)
	end := make(chan struct{})
	var all sync.WaitGroup
	all.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-end:
				return
			case <-time.After(time.Duration(60+40*(i/50%3)) * time.Millisecond):
			}
			p.mustSend(t, 201, "/api/payments", fmt.Sprint("pay-", i), payment)
			switch i % 10 {
			case 0, 3:
				p.mustSend(t, 201, "/api/payments", fmt.Sprint("pay-", i), payment)
			case 5:
				p.mustSend(t, 201, "/api/orders/1", "", "{}")
			case 6:
				p.mustSend(t, 422, "/api/payments", "pay", "[]")
			case 1, 7, 8:
				p.mustSend(t, 201, "/api/orders/1", fmt.Sprint("order-", i), "{}")
			}
		}
	})
	up := func(seconds int) string {
		return fmt.Sprintf("Number(/up (\\d+)s/.exec(document.querySelector('#build').textContent)?.[1] ?? 60) >= %d", seconds)
	}
	b.until(up(30))
	for i := range 3 {
		p.loseResponse(t, fmt.Sprint("gateway-", i), "/api/payments", fmt.Sprint("req-7f3a", i), fmt.Sprint("ORDER-100", i))
	}
	b.until(up(55))
	p.sendHanging(t, u, "/api/payments", "hang-1")
	b.until("document.querySelectorAll('#keys tr, #in-flight li').length === 4")
	b.waitText("#summary-flight", "1")
	b.click("#keys input")
	js[bool](b, "document.activeElement.blur() || true")
	b.resize(screenshotWidth, 700)
	raw := b.screenshot("picture")
	close(end)
	all.Wait()
	return quantize(t, raw)
}

// quantize shrinks a PNG by reducing it to its 256 most common colors.
func quantize(t *testing.T, raw []byte) []byte {
	full, err := png.Decode(bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	bounds, counts := full.Bounds(), map[color.Color]int{}
	for y := bounds.Min.Y; y < bounds.Max.Y; y++ {
		for x := bounds.Min.X; x < bounds.Max.X; x++ {
			counts[full.At(x, y)]++
		}
	}
	var palette color.Palette
	for c := range counts {
		palette = append(palette, c)
	}
	slices.SortFunc(palette, func(a, b color.Color) int { return counts[b] - counts[a] })
	small := image.NewPaletted(bounds, palette[:min(len(palette), 256)])
	for y := bounds.Min.Y; y < bounds.Max.Y; y++ {
		for x := bounds.Min.X; x < bounds.Max.X; x++ {
			small.Set(x, y, full.At(x, y))
		}
	}
	var out bytes.Buffer
	encoder := png.Encoder{CompressionLevel: png.BestCompression}
	if err := encoder.Encode(&out, small); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}
