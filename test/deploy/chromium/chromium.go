// Package chromium starts a headless browser for tests.
package chromium

import (
	"context"
	"os"
	"time"

	"github.com/chromedp/chromedp"
)

// Start runs program with the given profile directory. It returns the parent context for tabs and a
// function that stops the browser.
func Start(program, profile string) (browser context.Context, quit func(), err error) {
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(program), chromedp.UserDataDir(profile),
		chromedp.WSURLReadTimeout(time.Minute), chromedp.Flag("disable-dev-shm-usage", true), chromedp.Flag("lang", "en-US"),
		// otherwise, clicks before a page's first paint are dropped
		chromedp.Flag("allow-pre-commit-input", true))
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium's sandbox does not support root
	}
	all, end := chromedp.NewExecAllocator(context.Background(), options...)
	browser, last := chromedp.NewContext(all)
	return browser, func() { last(); end() }, chromedp.Do(browser)
}
