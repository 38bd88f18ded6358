package control

import (
	"embed"
	"io/fs"
	"net/http"
	"path"
)

// pageFiles contains the control page's static files. They hold no data about the instance. The
// page fetches that data from the API, using the token that the operator enters.
//
//go:embed page
var pageFiles embed.FS

// pagePolicy is a Content-Security-Policy that restricts the page to its own origin.
const pagePolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

var mediaTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// pageFile returns the embedded file for a URL path, or "" if there is none.
func pageFile(url string) string {
	name := "page" + url
	if url == "/" {
		name = "page/index.html"
	}
	if info, err := fs.Stat(pageFiles, name); err != nil || info.IsDir() {
		return ""
	}
	return name
}

// isPage reports whether r requests one of the page's static files, which need no token.
func isPage(r *http.Request) bool {
	isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
	return isRead && pageFile(r.URL.Path) != ""
}

func writePage(w http.ResponseWriter, r *http.Request) {
	name := pageFile(r.URL.Path)
	content, _ := pageFiles.ReadFile(name) // isPage has checked that the file exists
	h := w.Header()
	h.Set("Content-Type", mediaTypes[path.Ext(name)])
	h.Set("Content-Security-Policy", pagePolicy)
	h.Set("X-Frame-Options", "DENY")
	h.Set("Referrer-Policy", "no-referrer")
	// a site that links to the page cannot navigate it later
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	_, _ = w.Write(content) //nolint:gosec // one of the embedded files
}
