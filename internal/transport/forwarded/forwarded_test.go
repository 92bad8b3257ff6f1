package forwarded_test

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/forwarded"
)

// pass returns r as the next handler receives it.
func pass(o forwarded.Options, r *http.Request) (passed *http.Request) {
	o.Logger = slog.New(slog.DiscardHandler)
	forwarded.Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { passed = r }), o).ServeHTTP(nil, r)
	return passed
}

func request(target, peer, proto string, clients ...string) *http.Request {
	r := httptest.NewRequest("GET", target, http.NoBody)
	r.RemoteAddr = peer
	if proto != "" {
		r.Header.Set("X-Forwarded-Proto", proto)
	}
	r.Header["X-Forwarded-For"] = clients
	return r
}

func TestOnlyTrustedProxiesCount(t *testing.T) {
	private := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fe80::/10")}
	for name, c := range map[string]struct {
		trusted             []netip.Prefix
		target, peer, proto string
		clients             []string
		want                string
	}{
		"no proxy":               {peer: "192.0.2.1:5", want: "http 192.0.2.1"},
		"no port, as on Lambda":  {peer: "2001:db8::1", want: "http 2001:db8::1"},
		"loopback by default":    {peer: "127.0.0.1:5", proto: "https", clients: []string{"192.0.2.1"}, want: "https 192.0.2.1"},
		"IPv6 loopback":          {peer: "[::1]:5", proto: "HTTPS", want: "https ::1"},
		"others by default":      {peer: "10.0.0.1:5", proto: "https", clients: []string{"192.0.2.1"}, want: "http 10.0.0.1"},
		"a named network":        {trusted: private, peer: "10.0.0.1:5", proto: "https", clients: []string{"192.0.2.1:77"}, want: "https 192.0.2.1"},
		"loopback is replaced":   {trusted: private, peer: "127.0.0.1:5", proto: "https", want: "http 127.0.0.1"},
		"a mapped address":       {trusted: private, peer: "[::ffff:10.0.0.1]:5", proto: "https", clients: []string{"[2001:db8::1]:7"}, want: "https 2001:db8::1"},
		"a zone":                 {trusted: private, peer: "[fe80::1%eth0]:5", proto: "https", clients: []string{"fe80::2%any text"}, want: "https fe80::2"},
		"a chain":                {trusted: private, peer: "10.0.0.1:5", proto: "https, http", clients: []string{"192.0.2.1, 10.0.0.2", "10.0.0.3"}, want: "https 192.0.2.1"},
		"a client's own claim":   {peer: "127.0.0.1:5", proto: "http, https", clients: []string{"192.0.2.66, 192.0.2.1"}, want: "http 192.0.2.1"},
		"a client that is local": {trusted: private, peer: "10.0.0.1:5", clients: []string{"10.0.0.3,10.0.0.2"}, want: "http 10.0.0.3"},
		"not an address":         {peer: "127.0.0.1:5", proto: "ftp", clients: []string{"192.0.2.66, unknown"}, want: "http 127.0.0.1"},
		"TLS is not downgraded":  {target: "https://queue.test/", peer: "127.0.0.1:5", proto: "http", want: "https 127.0.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			r := pass(forwarded.Options{Trusted: c.trusted}, request(cmp.Or(c.target, "/"), c.peer, c.proto, c.clients...))
			if got := forwarded.Scheme(r) + " " + forwarded.ClientAddress(r); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestIgnoredHeaderIsLoggedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		public  *url.URL
		request *http.Request
		want    int
	}{
		"an untrusted proxy":     {request: request("/", "10.0.0.1:5", "https"), want: 1},
		"a trusted proxy":        {request: request("/", "127.0.0.1:5", "https")},
		"a proxy without TLS":    {request: request("/", "10.0.0.1:5", "http")},
		"a server with TLS":      {request: request("https://queue.test/", "10.0.0.1:5", "https")},
		"a server with its name": {request: request("/", "10.0.0.1:5", "https"), public: &url.URL{Host: "queue.test"}},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			h := forwarded.Handler(http.NotFoundHandler(), forwarded.Options{Public: c.public, Logger: slog.New(slog.NewTextHandler(&log, nil))})
			for range 3 {
				h.ServeHTTP(httptest.NewRecorder(), c.request)
			}
			for _, text := range []string{"\n", "--public-url", "--trusted-proxy", "address=10.0.0.1"} {
				if got := strings.Count(log.String(), text); got != c.want {
					t.Errorf("the log has %q %d times, want %d: %s", text, got, c.want, &log)
				}
			}
		})
	}
}

func TestPrefixIsRemovedAndSignedTargetsHaveIt(t *testing.T) {
	public := &url.URL{Host: "public", Path: "/a/mq"}
	for target, want := range map[string]string{
		"http://public/a/mq/v1/x?q=1": "/v1/x?q=1 [{public /a/mq/v1/x}]",
		"http://public/a/mq/x%2Fy":    "/x%2Fy [{public /a/mq/x%2Fy}]",
		"http://public/a/mq":          "/ [{public /a/mq} {public /a/mq/}]",
		"http://public/":              "/ [{public /} {public /a/mq/} {public /a/mq}]",
		"http://inner/x":              "/x [{inner /x} {inner /a/mq/x} {public /a/mq/x}]",
		"http://public/a/mqtt":        "/a/mqtt [{public /a/mqtt} {public /a/mq/a/mqtt}]",
		"http://public/a/mq%2Fx":      "/a/mq%2Fx [{public /a/mq%2Fx} {public /a/mq/a/mq%2Fx}]",
	} {
		sent := request(target, "127.0.0.1:5", "")
		r := pass(forwarded.Options{Public: public}, sent)
		if got := fmt.Sprint(r.URL.RequestURI(), " ", forwarded.Targets(r)); got != want || sent.URL.String() != target {
			t.Errorf("%s: got %q, want %q; the original became %s", target, got, want, sent.URL)
		}
	}
}

func TestPrefixThatAProxyHasReplacedWithASlash(t *testing.T) {
	r := pass(forwarded.Options{Public: &url.URL{Host: "queue.test", Path: "/mq"}}, request("http://queue.test//v1/topics", "127.0.0.1:5", ""))
	signed := forwarded.Target{Host: "queue.test", Path: "/mq/v1/topics"}
	if r.URL.Path != "/v1/topics" || !slices.Contains(forwarded.Targets(r), signed) {
		t.Errorf("the path is %q, and the targets are %v", r.URL.Path, forwarded.Targets(r))
	}
}
