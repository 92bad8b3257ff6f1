package servercmd

import (
	"net/http"
	"net/http/pprof"
)

const pprofPath = "/debug/pprof/"

// newPprofHandler returns Go's profiling endpoints, except for cmdline: a command line can contain a database password.
//
// Importing net/http/pprof registers all endpoints on http.DefaultServeMux, which this program never serves. Packages that
// other programs link must not import it.
func newPprofHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+pprofPath, pprof.Index) // also serves the named profiles, such as heap
	mux.HandleFunc("GET "+pprofPath+"profile", pprof.Profile)
	mux.HandleFunc("GET "+pprofPath+"trace", pprof.Trace)
	return mux
}
