// Package forms tests the form recipes in configs against Rails, Django, Laravel, and WordPress in
// headless Chromium. Each scenario also runs without the proxy, to show what the recipe changes.
//
// Run the tests with `make test SUITE=forms`. The frameworks must be installed from Debian
// packages. That command fetches Inertia and Next.js from npm.
package forms
