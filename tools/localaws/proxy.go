package main

import (
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/url"
)

// gatewayProxy serves an HTTP API of the emulator at the root of an address, as API Gateway does.
//
// The emulator serves the API below a path that it removes before it invokes a function. An SQS client signs that path, so
// the function would reject the signature, and queue URLs would lead to the emulator's own SQS. Behind this proxy, the
// function receives exactly the host and the path that the client signed.
func gatewayProxy(emulatorHost, apiID string) http.Handler {
	target := &url.URL{Scheme: "http", Host: emulatorHost, Path: "/_aws/execute-api/" + apiID + "/$default"}
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.Out.Host, r.Out.URL.RawQuery = r.In.Host, r.In.URL.RawQuery
		},
		Transport: &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 64, IdleConnTimeout: idleTimeout},
		ErrorLog:  slog.NewLogLogger(slog.DiscardHandler, slog.LevelError), // a client that cancels a long poll is not an error
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, "the emulator did not respond: "+err.Error(), http.StatusBadGateway)
		},
	}
}
