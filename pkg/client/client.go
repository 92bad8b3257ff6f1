package client

import (
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"io"
	"log/slog"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// DefaultUserAgent is the default of Options.UserAgent.
const DefaultUserAgent = "spillway-go/1"

const (
	dialTimeout = 5 * time.Second
	keepAlive   = 15 * time.Second
	// idlePerHost is how many idle connections are kept: net/http's default of 2 would make a busy
	// producer dial for nearly every call.
	idlePerHost = 256
	// idleTimeout is shorter than the idle timeout of usual servers and load balancers (60 s): a
	// call that meets a connection which the other side is closing has an unknown outcome.
	idleTimeout = 45 * time.Second
	// transportBuffer holds most batches' headers and the start of their bodies in one write.
	transportBuffer = 64 << 10
)

// Options are the optional arguments of New.
type Options struct {
	// HTTPClient makes the calls. By default it is a client with a pool for parallel HTTP/1.1 calls, which
	// honours the usual proxy variables except for loopback addresses. If it has a Timeout, leave room for long
	// polls. Redirects are never followed.
	HTTPClient *http.Client
	// TLS configures the default HTTPClient, for example with your own certificate authorities.
	TLS *tls.Config
	// Token, if set, is sent as "Authorization: Bearer", except to presigned URLs.
	Token string
	// Signer, if set, signs calls, instead of Token; not those to presigned URLs. pkg/client/sigv4 has one for
	// AWS.
	Signer Signer
	// MaxRequestBytes limits the body of one call, 1 to queue.MaxRequestBytes, the default. Set it if a proxy
	// or gateway accepts less. A Producer sends larger batches by reference.
	MaxRequestBytes int
	// UserAgent is the User-Agent header. Default: DefaultUserAgent.
	UserAgent string
	// Logger takes a warning, once for each topic, when the topic has ignored the delay of messages. It is
	// slog.Default() unless set; slog.New(slog.DiscardHandler) keeps silent.
	Logger *slog.Logger
	// OnWarning is called with the warning of a successful response, for example that the server's configuration file will undo
	// the change. By default the warning goes to Logger.
	OnWarning func(text string)
	// Retry says how often and how soon failed calls are retried.
	Retry RetryPolicy
	// Clock returns the current time. Default: time.Now. Timers always use real time.
	Clock queue.Clock
	// Random is the source of ids, nonces and jitter. Default: crypto/rand. Reads do not overlap.
	Random io.Reader
}

// Client talks to one Spillway server. Safe for concurrent use.
type Client struct {
	http      *http.Client
	base      string // endpoint without a trailing slash
	token     string
	signer    Signer
	maxBody   int64 // of one call
	userAgent string
	retry     RetryPolicy
	clock     queue.Clock
	ids       *queue.IDs
	jitter    *jitter
	logger    *slog.Logger
	onWarning func(string)
	ignoring  sync.Map        // names of topics that ignored delays, and of which the logger was told
	owned     *http.Transport // the transport that New made; nil if the caller brought one
}

// New makes a client of the server at endpoint, such as "http://127.0.0.1:8080"; a path is used as a prefix. It
// makes no call to the server. The error is of KindInvalid, with Field "endpoint", "retry", "signer" or
// "max_request_bytes".
func New(endpoint string, o Options) (*Client, error) {
	base, err := parseEndpoint(endpoint)
	if err != nil {
		return nil, err
	}
	retry, err := o.Retry.withDefaults()
	if err != nil {
		return nil, err
	}
	switch {
	case o.Token != "" && o.Signer != nil:
		return nil, queue.Invalid("signer", nil, "cannot be combined with a token")
	case o.MaxRequestBytes < 0 || o.MaxRequestBytes > queue.MaxRequestBytes:
		return nil, queue.Invalid("max_request_bytes", int64(queue.MaxRequestBytes), "must be 1 to %d, not %d", queue.MaxRequestBytes, o.MaxRequestBytes)
	}
	source := &lockedReader{r: o.Random}
	if source.r == nil {
		source.r = rand.Reader
	}
	c := &Client{
		base: base, token: o.Token, signer: o.Signer, userAgent: o.UserAgent,
		maxBody: int64(orDefault(o.MaxRequestBytes, queue.MaxRequestBytes)),
		retry:   retry, clock: o.Clock, ids: queue.NewIDs(source), logger: o.Logger,
	}
	if c.clock == nil {
		c.clock = time.Now
	}
	if c.logger == nil {
		c.logger = slog.Default()
	}
	if c.onWarning = o.OnWarning; c.onWarning == nil {
		c.onWarning = func(text string) { c.logger.Warn("spillway: " + text) }
	}
	if c.userAgent == "" {
		c.userAgent = DefaultUserAgent
	}
	if o.HTTPClient == nil {
		c.owned = newTransport(o.TLS)
		o.HTTPClient = &http.Client{Transport: c.owned}
	}
	// A copy: the caller may use its own for other things.
	own := *o.HTTPClient
	own.CheckRedirect = noRedirects
	c.http = &own
	seed := c.ids.Nonce()
	c.jitter = &jitter{rand: mathrand.New(mathrand.NewPCG(
		binary.LittleEndian.Uint64(seed[:]), binary.LittleEndian.Uint64(seed[8:])))} // #nosec G404 -- jitter
	return c, nil
}

// Close closes idle connections, unless the Client was given an HTTPClient. It does not affect calls in flight,
// and the Client can still be used.
func (c *Client) Close() {
	if c.owned != nil {
		c.owned.CloseIdleConnections()
	}
}

func parseEndpoint(endpoint string) (string, error) {
	u, err := url.Parse(endpoint)
	switch {
	case err != nil:
		return "", queue.Invalid("endpoint", nil, "is not a URL: %v", err)
	case u.Scheme != "http" && u.Scheme != "https":
		return "", queue.Invalid("endpoint", nil, "must start with http:// or https://")
	case u.Host == "":
		return "", queue.Invalid("endpoint", nil, "has no host")
	case u.RawQuery != "" || u.Fragment != "" || u.User != nil:
		return "", queue.Invalid("endpoint", nil, "must have no user, query or fragment")
	}
	return strings.TrimRight(u.String(), "/"), nil
}

func newTransport(security *tls.Config) *http.Transport {
	// One HTTP/2 connection is one TCP stream: a lost packet would stop every lane and every claim
	// at once, and its flow control is slower than TCP's for large bodies.
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	return &http.Transport{
		// ProxyFromEnvironment never proxies localhost and loopback addresses.
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: dialTimeout, KeepAlive: keepAlive}).DialContext,
		TLSClientConfig:     security,
		TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: idlePerHost,
		IdleConnTimeout:     idleTimeout,
		WriteBufferSize:     transportBuffer,
		ReadBufferSize:      transportBuffer,
		// Batches are compressed by themselves, and a body must arrive as its checksum was made.
		DisableCompression: true,
		Protocols:          protocols,
	}
}

// noRedirects: no call of the API redirects, and following one would send a body, and what says who we
// are, to someone else.
func noRedirects(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// lockedReader makes any source of randomness safe for concurrent use.
type lockedReader struct {
	mu sync.Mutex // guards r
	r  io.Reader
}

func (l *lockedReader) Read(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.r.Read(b)
}
