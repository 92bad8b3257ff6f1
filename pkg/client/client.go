package client

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"io"
	"log/slog"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DefaultUserAgent is the default of Options.UserAgent.
const DefaultUserAgent = "spillway-go/1"

// The variables that configure a client without an endpoint.
const (
	envEndpoint = "SPILLWAY_ENDPOINT"
	envToken    = "SPILLWAY_TOKEN" // #nosec G101 -- only a name
)

const (
	dialTimeout = 5 * time.Second
	keepAlive   = 15 * time.Second
	// idlePerHost is the number of idle connections to keep. With net/http's default of 2, a busy producer would dial
	// for nearly every request.
	idlePerHost = 256
	// idleTimeout is shorter than the usual idle timeout of servers and load balancers (60 s), because a request sent
	// on a connection that the other side is closing has an unknown outcome.
	idleTimeout = 45 * time.Second
	// writeBufferBytes is large enough to send a typical batch and its HTTP header in one system call, so that the server
	// wakes only once.
	writeBufferBytes = 128 << 10
	// readBufferBytes is small so that most of a large response bypasses the buffer instead of being copied through it.
	readBufferBytes = 16 << 10
)

// Options are the optional arguments of New.
type Options struct {
	// HTTPClient sends the requests. The default has a connection pool for parallel HTTP/1.1 requests, and honours the
	// usual proxy variables except for loopback addresses. If you set a Timeout, allow for long polls. Redirects are
	// never followed. With HTTP/2, the parallel parts of a large body share one connection, which is usually slower. A
	// connection on which a request times out is closed, which also fails its other requests.
	HTTPClient *http.Client
	// TLS configures the default HTTPClient, for example with your own certificate authorities.
	TLS *tls.Config
	// Token, if set, is sent as "Authorization: Bearer", except to presigned URLs. Surrounding white space, such as the
	// final newline of a token file, is removed.
	Token string
	// Signer, if set, signs requests, except those to presigned URLs. It cannot be combined with Token. Package sigv4
	// has a Signer for AWS.
	Signer Signer
	// MaxRequestBytes limits the body of one request, 1 to queue.MaxRequestBytes, which is the default. A Producer sends
	// larger batches by reference. A proxy's lower limit need not be set, because batches are split after status 413.
	MaxRequestBytes int
	// UserAgent is the User-Agent header. Default: DefaultUserAgent.
	UserAgent string
	// ConsumerName identifies this client in the status of the subscriptions that it consumes: at most 128 printable ASCII
	// characters without spaces. Default: "HOST:PID".
	ConsumerName string
	// Logger receives warnings, for example once per topic when a topic ignores the delay of messages, and the panics
	// of hooks. Default: slog.Default(). Use slog.New(slog.DiscardHandler) to silence it.
	Logger *slog.Logger
	// OnWarning is called with the warning of a successful response, for example that the server's configuration file
	// will undo the change, and once per topic with each of Result.Warnings. By default the warning goes to Logger.
	// Several goroutines may call it at the same time.
	OnWarning func(text string)
	// Tracer, if set, records a span for each message that is sent or passed to a Consumer's handler. See package oteltrace.
	Tracer Tracer
	// Retry controls how often and how soon failed requests are retried.
	Retry RetryPolicy
	// Clock returns the current time. Default: time.Now. Timers always use real time.
	Clock queue.Clock
	// Random is the source of ids, nonces and jitter. Default: crypto/rand. It is never read concurrently.
	Random io.Reader
}

// Client is a client of one Spillway deployment. It is safe for concurrent use.
type Client struct {
	http      *http.Client
	endpoints *endpoints
	token     string
	signer    Signer
	maxBody   int64 // limit on the body of one request, in bytes
	// blockedResults has each "topic/subscription" whose result topic was reported as unavailable.
	blockedResults sync.Map
	tempBodies     tempbody.Namer
	crowding       tempbody.Crowding[MessageID]
	userAgent      string
	consumerName   string
	retry          RetryPolicy
	clock          queue.Clock
	ids            *queue.IDs
	jitter         *jitter
	logger         *slog.Logger
	onWarning      func(string)
	linger         announcedLinger
	warnings       resultWarnings
	batchLimit     sizeLimit // of batches in produce requests
	uploadLimit    sizeLimit // of uploads, which may bypass the proxy
	expect         continuePolicy
	parts          *fairLimiter // of the parts that are being uploaded
	buffers        *bufferPool
	md5Required    atomic.Bool     // set once the server has said that its store verifies only MD5 digests
	tracer         Tracer          // may be nil
	batchBuffers   sync.Pool       // of *batchBuffer
	ownTransport   *http.Transport // the transport that New created; nil if the caller passed an HTTPClient

	isolator isolator
	waiters  waiters
}

// New returns a client of the server at endpoint, such as "http://127.0.0.1:8080". A path in endpoint is used as a
// prefix. New does not contact the server. The error is of KindInvalid, with Field "endpoint", "retry", "token", "signer",
// "consumer_name" or "max_request_bytes".
//
// An empty endpoint means the variable SPILLWAY_ENDPOINT. Only then, and unless o has a Token or a Signer, the token is SPILLWAY_TOKEN.
//
// endpoint may be a comma-separated list of servers that share their storage. The client uses one of them, and moves to
// the next when it gets no connection, no response in time, or status 502, 503 or 504. The usual rules decide whether
// the failed request is retried there. Before its first request the client asks all servers for their deployment, and
// requests fail with ErrWrongDeployment if two differ. A server that is away at that time is checked when it is used.
// If the servers assign owners to segments, the client starts at a random one, and sends the requests for a topic with a
// single owner to that owner, provided that it is in the list.
func New(endpoint string, o Options) (*Client, error) {
	if endpoint == "" {
		endpoint = os.Getenv(envEndpoint)
		if endpoint == "" {
			return nil, queue.Invalid("endpoint", nil, "is empty, and %s is not set", envEndpoint)
		}
		if o.Token == "" && o.Signer == nil {
			o.Token = os.Getenv(envToken)
		}
	}
	addresses, err := parseEndpoints(endpoint)
	if err != nil {
		return nil, err
	}
	retry, err := o.Retry.withDefaults()
	if err != nil {
		return nil, err
	}
	o.Token = strings.TrimSpace(o.Token)
	switch {
	case strings.ContainsFunc(o.Token, invalidInHeader):
		return nil, queue.Invalid("token", nil, "must be one line without control characters")
	case o.Token != "" && o.Signer != nil:
		return nil, queue.Invalid("signer", nil, "cannot be combined with a token")
	case o.MaxRequestBytes < 0 || o.MaxRequestBytes > queue.MaxRequestBytes:
		return nil, queue.Invalid("max_request_bytes", int64(queue.MaxRequestBytes),
			"must be 1 to %d, not %d", queue.MaxRequestBytes, o.MaxRequestBytes)
	}
	name, err := consumerName(o.ConsumerName)
	if err != nil {
		return nil, err
	}
	source := &lockedReader{r: o.Random}
	if source.r == nil {
		source.r = rand.Reader
	}
	c := &Client{
		endpoints: addresses, token: o.Token, signer: o.Signer, userAgent: cmp.Or(o.UserAgent, DefaultUserAgent), consumerName: name,
		maxBody: int64(cmp.Or(o.MaxRequestBytes, queue.MaxRequestBytes)),
		retry:   retry, clock: o.Clock, ids: queue.NewIDs(source), logger: cmp.Or(o.Logger, slog.Default()),
		parts: newFairLimiter(false), buffers: &bufferPool{fairLimiter: newFairLimiter(true)},
		waiters: waiters{byKey: make(map[waiterKey]*waiter)},
	}
	o.OnWarning = guardHook(c, "OnWarning", o.OnWarning)
	c.tracer, c.warnings.onWarning = o.Tracer, o.OnWarning
	if t, ok := o.Tracer.(RequestTracer); ok {
		c.tracer = t.WithEndpoint(func() url.URL { return *addresses.current.Load().url })
	}
	if c.clock == nil {
		c.clock = time.Now
	}
	c.onWarning = o.OnWarning
	if c.onWarning == nil {
		c.onWarning = func(text string) { c.logger.Warn("spillway: " + text) }
	}
	if o.HTTPClient == nil {
		c.ownTransport = newTransport(o.TLS)
		o.HTTPClient = &http.Client{Transport: c.ownTransport}
	}
	// Change a copy, because the caller may use its client for other requests.
	own := *o.HTTPClient
	own.CheckRedirect = noRedirects
	c.http = &own
	seed := c.ids.Nonce()
	c.jitter = &jitter{rand: mathrand.New(mathrand.NewPCG(
		binary.LittleEndian.Uint64(seed[:]), binary.LittleEndian.Uint64(seed[8:])))} // #nosec G404 -- jitter
	return c, nil
}

// Close closes idle connections, unless Options.HTTPClient was set. It does not affect requests in flight, and the
// Client remains usable.
func (c *Client) Close() {
	if c.ownTransport != nil {
		c.ownTransport.CloseIdleConnections()
	}
}

func newTransport(security *tls.Config) *http.Transport {
	// Use HTTP/1.1 only. HTTP/2 shares one TCP stream, so a lost packet would stall every lane and every claim at once,
	// and its flow control is slower than TCP's for large bodies.
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	return &http.Transport{
		// ProxyFromEnvironment never proxies localhost and loopback addresses.
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         withLargeWrites(&net.Dialer{Timeout: dialTimeout, KeepAlive: keepAlive}),
		TLSClientConfig:     security,
		TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: idlePerHost,
		IdleConnTimeout:     idleTimeout,
		WriteBufferSize:     writeBufferBytes,
		ReadBufferSize:      readBufferBytes,
		// Only some retries of large requests wait for this. See continuePolicy.
		ExpectContinueTimeout: time.Second,
		// Batches have their own compression, and a body must arrive unchanged to match its checksum.
		DisableCompression: true,
		Protocols:          protocols,
	}
}

// noRedirects disables redirects. The API never redirects, and following a redirect would send the body and the
// credentials to a third party.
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
