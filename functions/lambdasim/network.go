package lambdasim

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-lambda-go/events"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/aws/lambdacpu"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// endpoint is the address of every simulated service. Nothing connects to it.
const endpoint = "http://127.0.0.1:1"

const (
	// The stack's default limits for each route of API Gateway, in requests.
	nativeRate, sqsRate, burst = 2000, 2500, 1250
	// maxRequestBytes is the body that fills Lambda's 6 MiB after base64 encoding.
	maxRequestBytes = 6 << 20 / 4 * 3
	// API Gateway charges a request for each gatewayUnit of its body.
	gatewayUnit    = 512 << 10
	accessLogBytes = 600
	sqsRoute       = "POST /{$}"
)

// newNetwork returns the endpoints of the APIs, of Lambda, of Parameter Store and of S3.
func (a *Account) newNetwork() *http.ServeMux {
	mux := http.NewServeMux()
	for _, route := range httpapi.Routes() {
		if route.Function == "" {
			continue
		}
		if a.settings.FunctionURLs {
			route.Function = Consume
		}
		mux.Handle(route.Method+" "+route.Pattern, a.gateway(nativeRate, a.serveFunction(a.functions[route.Function])))
	}
	mux.Handle(sqsRoute, a.gateway(sqsRate, a.serveFunction(a.functions[SQS])))
	mux.HandleFunc("POST /2015-03-31/functions/{name}/invocations", a.serveInvoke)
	mux.HandleFunc("POST "+parametersPath, a.serveParameters)
	mux.HandleFunc("/s3/{key...}", a.servePresigned)
	return mux
}

// newDirectNetwork serves the APIs from hosts on the bare stores, and returns the system of the native API.
func (a *Account) newDirectNetwork(records meta.Store, objects blob.Store) (*http.ServeMux, *system.System) {
	mux := http.NewServeMux()
	serve := func(pattern, function string) *host.API {
		api := a.newHost(a.hostConfig(a.functions[function], a.Go, io.Discard), system.Deps{Meta: records, Blob: objects}, io.Discard)
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			response, err := api.HTTP(a.ctx, a.eventOf(r))
			a.check(err)
			a.respond(w, response)
		})
		return api
	}
	mux.HandleFunc("/s3/{key...}", a.servePresigned)
	serve(sqsRoute, SQS)
	return mux, serve("/", Consume).System
}

// gateway limits and bills the requests of one route. Requests to function URLs bypass it.
func (a *Account) gateway(rate float64, next http.HandlerFunc) http.HandlerFunc {
	if a.settings.FunctionURLs {
		return next
	}
	tokens, refilled := float64(burst), time.Now()
	admit := func(size int64) bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		tokens, refilled = min(burst, tokens+rate*time.Since(refilled).Seconds()), time.Now()
		if tokens < 1 {
			return false
		}
		tokens--
		a.usage.gatewayUnits += 1 + int(size/gatewayUnit)
		a.usage.logBytes += accessLogBytes
		return true
	}
	return func(w http.ResponseWriter, r *http.Request) {
		if admit(r.ContentLength) {
			next(w, r)
		} else {
			a.reject(w, "gateway", http.StatusTooManyRequests)
		}
	}
}

func (a *Account) serveFunction(f *function) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		request := a.authenticatedEventOf(r)
		if len(request.Body) > maxRequestBytes {
			a.reject(w, "gateway", http.StatusRequestEntityTooLarge)
			return
		}
		invoked, _ := a.invoke(f, func(ctx context.Context, in *instance) error {
			response, err := in.HTTP(ctx, request)
			in.cpu.run(lambdacpu.Transfer(len(request.Body) + len(response.Body)))
			a.countStatus(f.name, response.StatusCode)
			a.respond(w, response)
			return err
		})
		if !invoked {
			a.reject(w, "quota", http.StatusServiceUnavailable)
		}
	}
}

func (a *Account) readBody(r *http.Request) []byte {
	var body bytes.Buffer
	body.Grow(int(max(r.ContentLength, 0)) + bytes.MinRead)
	if r.Body != nil {
		_, err := body.ReadFrom(r.Body)
		a.check(err)
	}
	return body.Bytes()
}

func (a *Account) eventOf(r *http.Request) events.APIGatewayV2HTTPRequest {
	e := events.APIGatewayV2HTTPRequest{
		RawPath: r.URL.Path, RawQueryString: r.URL.RawQuery, Body: string(a.readBody(r)), Headers: map[string]string{"host": r.URL.Host},
	}
	e.RequestContext.HTTP.Method, e.RequestContext.DomainName = r.Method, r.URL.Host
	for name, values := range r.Header {
		e.Headers[strings.ToLower(name)] = strings.Join(values, ",")
	}
	return e
}

func (a *Account) respond(w http.ResponseWriter, response events.APIGatewayV2HTTPResponse) {
	for name, value := range response.Headers {
		w.Header().Set(name, value)
	}
	w.WriteHeader(response.StatusCode)
	body := []byte(response.Body)
	if response.IsBase64Encoded {
		var err error
		body, err = base64.StdEncoding.AppendDecode(nil, body)
		a.check(err)
	}
	_, _ = w.Write(body) // #nosec G705 -- no browser reads it
}

// reject writes an error response of AWS itself.
func (a *Account) reject(w http.ResponseWriter, source string, status int) {
	a.countStatus(source, status)
	a.respond(w, events.APIGatewayV2HTTPResponse{StatusCode: status, Body: fmt.Sprintf(`{"message":%q}`, http.StatusText(status))})
}

func (a *Account) countStatus(source string, status int) {
	if status >= http.StatusBadRequest {
		a.locked(func() { a.usage.errorResponses[fmt.Sprint(source, " ", status)]++ })
	}
}

// presigner returns URLs for servePresigned.
type presigner struct{ account *Account }

// PresignPut implements blob.Presigner.
func (p presigner) PresignPut(_ context.Context, key string, e blob.Expected, _ time.Time) (blob.Request, error) {
	p.account.uploads.Store(key, e)
	return blob.Request{Method: http.MethodPut, URL: endpoint + "/s3/" + key}, nil
}

// PresignPart implements blob.Presigner.
func (p presigner) PresignPart(ctx context.Context, up blob.Multipart, _ int, want blob.Expected, expires time.Time) (blob.Request, error) {
	return p.PresignPut(ctx, up.Key, want, expires)
}

// RequiresMD5 implements blob.Presigner.
func (presigner) RequiresMD5() bool { return false }

// PresignGet implements blob.Presigner.
func (presigner) PresignGet(_ context.Context, key, _ string, _ time.Time) (blob.Request, error) {
	return blob.Request{Method: http.MethodGet, URL: endpoint + "/s3/" + key}, nil
}

// servePresigned serves the clients' own requests to S3.
func (a *Account) servePresigned(w http.ResponseWriter, r *http.Request) {
	key := r.PathValue("key")
	if r.Method == http.MethodPut {
		if a.isDown(bucketService) {
			a.reject(w, "bucket", http.StatusServiceUnavailable)
			return
		}
		stored, _ := a.uploads.Load(key)
		expected, _ := stored.(blob.Expected)
		_, err := a.bucket.Put(a.ctx, key, r.Body, expected)
		a.check(err)
		a.locked(func() { a.usage.presigned.Puts++ })
		return
	}
	data, err := a.bucket.Get(a.ctx, key, blob.Span{}, nil)
	a.check(err)
	a.locked(func() { a.usage.presigned.Gets++ })
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
}
