package consoleproxy_test

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/consoleproxy"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	secretKey    = "dummy-secret-key"
	sessionToken = "dummy-session-token"
	address      = "127.0.0.1:7000"
)

// fixture is a proxy in front of a mock API on loopback.
type fixture struct {
	*consoleproxy.Proxy
	api    *httptest.Server
	secret string

	mu       sync.Mutex
	received []*http.Request
}

// newFixture uses o.Endpoint, if it is set, as the path of the mock API.
func newFixture(t *testing.T, o consoleproxy.Options, api http.HandlerFunc) *fixture {
	t.Helper()
	f := new(fixture)
	f.api = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.mu.Lock()
		f.received = append(f.received, r.Clone(r.Context()))
		f.mu.Unlock()
		api(w, r)
	}))
	t.Cleanup(f.api.Close)
	o.Endpoint, o.Timeout = f.api.URL+cmp.Or(o.Endpoint, "/stage"), time.Minute
	f.Proxy = consoleproxy.New(o)
	_, f.secret, _ = strings.Cut(f.URL(&net.TCPAddr{}), "/console/#secret=")
	return f
}

// call sends "METHOD TARGET [BODY]" as the page would, with the given pairs of headers replaced.
func (f *fixture) call(request string, headers ...string) *httptest.ResponseRecorder {
	parts := append(strings.SplitN(request, " ", 3), "")
	r := httptest.NewRequest(parts[0], parts[1], strings.NewReader(parts[2]))
	headers = append([]string{"Host", address, "Authorization", "Bearer " + f.secret, "Sec-Fetch-Site", "same-origin"}, headers...)
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	r.Host = r.Header.Get("Host")
	w := httptest.NewRecorder()
	f.ServeHTTP(w, r)
	return w
}

// forwarded returns the requests that the API has received since the last call.
func (f *fixture) forwarded() (requests []*http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	requests, f.received = f.received, nil
	return requests
}

func respond(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

func signedWith(t *testing.T, key string, clock queue.Clock) consoleproxy.Options {
	t.Helper()
	signer, err := sigv4.New(credentials.NewStaticCredentialsProvider("dummy", key, sessionToken), sigv4.Options{Region: "eu-west-1", Clock: clock})
	if err != nil {
		t.Fatal(err)
	}
	return consoleproxy.Options{Client: client.Options{Signer: signer}}
}

var authorization = regexp.MustCompile(
	`^AWS4-HMAC-SHA256 Credential=dummy/(\d{8}/eu-west-1/(?:execute-api|lambda)/aws4_request), SignedHeaders=(\S+), Signature=(\w+)$`)

// gateway verifies signatures without the AWS SDK, and echoes the body. Like API Gateway, it quotes the canonical
// request when it rejects one.
func gateway(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body) // a truncated body fails the verification
	fields := append(authorization.FindStringSubmatch(r.Header.Get("Authorization")), "", "", "", "")
	scope, signed, signature, date := fields[1], fields[2], fields[3], r.Header.Get("X-Amz-Date")
	escape := func(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }
	var query []string
	for pair := range strings.FieldsFuncSeq(r.URL.RawQuery, func(c rune) bool { return c == '&' }) {
		name, value, _ := strings.Cut(pair, "=")
		value, _ = url.PathUnescape(value) // AWS does not read "+" as a space
		query = append(query, name+" "+escape(value))
	}
	slices.Sort(query)
	lines := []string{r.Method, strings.ReplaceAll(escape(r.URL.EscapedPath()), "%2F", "/"), strings.ReplaceAll(strings.Join(query, "&"), " ", "=")}
	r.Header.Set("Host", r.Host)
	for name := range strings.SplitSeq(signed, ";") {
		lines = append(lines, name+":"+r.Header.Get(name))
	}
	canonical := fmt.Sprintf("%s\n\n%s\n%x", strings.Join(lines, "\n"), signed, sha256.Sum256(body))
	sum := []byte("AWS4" + secretKey)
	for _, part := range append(strings.Split(scope, "/"), fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x", date, scope, sha256.Sum256([]byte(canonical)))) {
		mac := hmac.New(sha256.New, sum)
		mac.Write([]byte(part))
		sum = mac.Sum(nil)
	}
	at, _ := time.Parse("20060102T150405Z", date)
	//checks:realtime like AWS, the fake accepts a signature for five minutes, which is longer than wait.Limit
	if signature != fmt.Sprintf("%x", sum) || time.Since(at).Abs() > 5*time.Minute {
		respond(http.StatusForbidden, fmt.Sprintf(`{"message": %q}`, "Invalid signature for "+canonical))(w, r)
		return
	}
	_, _ = w.Write(body)
}

func TestSignsRequests(t *testing.T) {
	f := newFixture(t, signedWith(t, secretKey, nil), gateway)
	const peek = "GET /v1/topics/shop.orders/messages"
	for _, c := range []struct {
		request, body string
		query         url.Values
	}{
		{request: "POST /v1/topics/t/messages", body: `{"messages": [{"body": "é\u0000"}]}`},
		{request: "POST /v1/topics/t/pause"},
		{request: "GET /v1/topics/t/messages/a:%C3%A9%20b"},
		{request: peek + "?key=a+b%20c%2Bd", query: url.Values{"key": {"a b c+d"}}},
		{request: peek + "?key=%00%ff%0a%c3%a9", query: url.Values{"key": {"\x00\xff\né"}}},
		{request: peek + "?key=*~!'()/:@,$=%26%3B%25%23", query: url.Values{"key": {"*~!'()/:@,$=&;%#"}}},
		{request: peek + "?key_base64=%2B%2F8%3D&key=&cursor", query: url.Values{"key_base64": {"+/8="}, "key": {""}, "cursor": {""}}},
		{request: peek + "?header=b:2&header=a:%3Cb%3E", query: url.Values{"header": {"a:<b>", "b:2"}}},
	} {
		got := f.call(c.request+" "+c.body, "Content-Type", wire.MediaTypeJSON)
		requests := f.forwarded()
		if got.Code != http.StatusOK || got.Body.String() != c.body || len(requests) != 1 {
			t.Fatalf("%s: got %d %s after %d requests, want 200 and the body after one", c.request, got.Code, got.Body, len(requests))
		}
		if query := requests[0].URL.Query(); !maps.EqualFunc(query, c.query, slices.Equal) {
			t.Errorf("%s: the API received the query %q, want %q", c.request, query, c.query)
		}
	}
}

func TestSignsForTheServiceOfTheEndpoint(t *testing.T) {
	for path, want := range map[string][2]string{
		"/stage":               {"/execute-api/", "execute-api:Invoke"},
		"/_aws/lambda-url/abc": {"/lambda/", "lambda:InvokeFunctionUrl"},
	} {
		valid, invalid := signedWith(t, secretKey, nil), signedWith(t, "wrong", nil)
		valid.Endpoint, invalid.Endpoint = path, path
		f := newFixture(t, valid, gateway)
		got := f.call("POST /v1/topics/t/messages body")
		if auth := f.forwarded()[0].Header.Get("Authorization"); got.Body.String() != "body" || !strings.Contains(auth, want[0]) {
			t.Errorf("%s: got %s for the signature %s, want the body and the scope %s", path, got.Body, auth, want[0])
		}
		if got := newFixture(t, invalid, gateway).call("GET /v1/topics"); !strings.Contains(got.Body.String(), want[1]) {
			t.Errorf("%s: got %s, want advice that names %s", path, got.Body, want[1])
		}
	}
}

func TestSignsAgainAfterCorrectingTheClock(t *testing.T) {
	f := newFixture(t, signedWith(t, secretKey, func() time.Time { return time.Now().Add(-time.Hour) }), gateway)
	if got, n := f.call("POST /v1/topics/t/messages body"), len(f.forwarded()); got.Body.String() != "body" || n != 2 {
		t.Errorf("got %d %s after %d requests, want the body after two", got.Code, got.Body, n)
	}
}

func TestForwardsOnlyTheHeadersOfTheAPI(t *testing.T) {
	for token, want := range map[string][]string{"operator": {"Bearer operator"}, "": nil} {
		f := newFixture(t, consoleproxy.Options{Client: client.Options{Token: token, UserAgent: "test"}}, func(w http.ResponseWriter, _ *http.Request) {
			maps.Copy(w.Header(), http.Header{
				"Etag": {`"2"`}, "Content-Type": {wire.MediaTypeJSON}, "Set-Cookie": {"a=b"}, "Access-Control-Allow-Origin": {"*"}, "Location": {"/elsewhere"},
			})
			w.WriteHeader(http.StatusFound)
		})
		got := f.call("PATCH /v1/topics/t {}", "If-Match", `"1"`, "Cookie", "c=d", "Origin", "http://"+address, "X-Amz-Target", "x", "Referer", f.secret)
		wantSent := http.Header{"If-Match": {`"1"`}, "User-Agent": {"test"}, "Content-Length": {"2"}, "Accept-Encoding": {"gzip"}}
		if want != nil {
			wantSent["Authorization"] = want
		}
		if sent := f.forwarded(); len(sent) != 1 || sent[0].RequestURI != "/stage/v1/topics/t" || !reflect.DeepEqual(sent[0].Header, wantSent) {
			t.Errorf("the API received %+v, want one request with the headers %v", sent, wantSent)
		}
		wantReturned := http.Header{"Etag": {`"2"`}, "Content-Type": {wire.MediaTypeJSON}, "Cache-Control": {"no-store"}, "X-Content-Type-Options": {"nosniff"}}
		if !reflect.DeepEqual(got.Header(), wantReturned) {
			t.Errorf("the page received the headers %v, want %v", got.Header(), wantReturned)
		}
	}
}

func TestRejectsWithoutForwarding(t *testing.T) {
	f, other := newFixture(t, consoleproxy.Options{}, respond(200, "")), newFixture(t, consoleproxy.Options{}, respond(200, ""))
	const list = "GET /v1/topics"
	for _, c := range []struct {
		request string
		headers []string
		want    int
	}{
		{list, []string{"Authorization", ""}, 401},
		{list, []string{"Authorization", "Bearer " + f.secret[1:]}, 401},
		{list, []string{"Authorization", "Bearer " + other.secret}, 401},
		{list + "?secret=" + f.secret, []string{"Authorization", ""}, 401},
		{list, []string{"Host", "site.example:7000"}, 403},
		{list, []string{"Host", "127.0.0.1.site.example"}, 403},
		{"GET /console/", []string{"Host", "site.example"}, 403},
		{list, []string{"Origin", "http://127.0.0.1:7001"}, 403},
		{list, []string{"Origin", "null"}, 403},
		{list, []string{"Sec-Fetch-Site", "same-site"}, 403},
		{"OPTIONS /v1/topics", []string{"Sec-Fetch-Site", "cross-site"}, 403},
		{"POST /backup", nil, 404},
		{"GET /metrics", nil, 404},
		{"GET /?Action=ListQueues", nil, 404},
		{"PUT /v1/objects/x", nil, 404},
		{"POST /v1/topics", nil, 404},
		{"POST /v1/topics/t%2Fpurge%3F/follow", nil, 400},
		{"GET /v1/topics/%2E%2E/messages", nil, 400},
		{"GET /v1/topics/%252E%252E/messages", nil, 400},
		{list + "?prefix=%zz", nil, 400},
		{"POST /v1/topics/t/messages " + strings.Repeat("x", queue.MaxRequestBytes+1), nil, 413},
		{"GET /console/", []string{"Authorization", "", "Sec-Fetch-Site", "none"}, 200},
	} {
		got := f.call(c.request, c.headers...)
		if n := len(f.forwarded()); got.Code != c.want || n != 0 || strings.Contains(got.Body.String(), f.secret) {
			t.Errorf("%.60s %q: got %d %.200s after %d requests, want %d after none", c.request, c.headers, got.Code, got.Body, n, c.want)
		}
	}
	for _, host := range []string{"localhost:9000", "[::1]:7000"} { // an SSH tunnel can change the port
		if got := f.call(list, "Host", host, "Origin", "http://"+host); got.Code != http.StatusOK {
			t.Errorf("Host %s: got %d %s, want 200", host, got.Code, got.Body)
		}
	}
}

func TestReadOnly(t *testing.T) {
	identity := `{"authentication": "iam", "rights": ["admin"], "operations": ["claim", "follow", "fromALaterVersion", "peek", "purgeTopic"]}`
	f := newFixture(t, consoleproxy.Options{ReadOnly: true}, respond(200, identity))
	for _, route := range httpapi.Routes() {
		if !strings.HasPrefix(route.Pattern, "/v1/") {
			continue
		}
		got := f.call(route.Method + " " + strings.NewReplacer("{", "", "}", "").Replace(route.Pattern))
		reads := route.Method == http.MethodGet || route.Operation == "follow" || route.Operation == "pollSegments" ||
			route.Operation == "openJobQueue" || strings.HasSuffix(route.Pattern, "/dry-run")
		if forwarded := len(f.forwarded()) > 0; forwarded != reads || (got.Code == http.StatusForbidden) == reads {
			t.Errorf("%s: got status %d, forwarded: %t", route.Operation, got.Code, forwarded)
		}
	}
	var got wire.Identity
	err := json.Unmarshal(f.call("GET /v1/identity").Body.Bytes(), &got)
	want := wire.Identity{Authentication: "iam", Rights: []string{"read"}, Operations: []string{"follow", "peek"}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got the identity %+v and the error %v, want %+v", got, err, want)
	}
}

func TestErrorsOfTheEndpoint(t *testing.T) {
	hangUp := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	const purge = "POST /v1/topics/t/purge"
	for _, c := range []struct {
		name, request string
		options       consoleproxy.Options
		api           http.HandlerFunc
		code          queue.Code
		message       string
	}{
		{"a wrong key", purge, signedWith(t, "wrong", nil), gateway, queue.CodeForbidden, "aws sts get-caller-identity"},
		{"no key", purge, signedWith(t, "", nil), gateway, queue.CodeForbidden, "no AWS credentials"},
		{"a wrong token", purge, consoleproxy.Options{}, respond(401, `{"error": {"code": "unauthorized"}}`), queue.CodeForbidden, "valid token"},
		{"a missing right", purge, consoleproxy.Options{}, respond(403, `{"error": {"code": "forbidden", "message": "lacks"}}`), queue.CodeForbidden, "lacks"},
		{"throttled by Lambda", purge, consoleproxy.Options{}, respond(429, `{"message": "Rate Exceeded."}`), queue.CodeThrottled, "concurrency limit"},
		{"a crash in a read", "GET /v1/topics", consoleproxy.Options{}, respond(502, "Internal Server Error"), queue.CodeUnavailable, "status 502"},
		{"a crash in a change", purge, consoleproxy.Options{}, respond(502, "Internal Server Error"), queue.CodeOutcomeUnknown, "may have taken effect"},
		{"an outage", purge, consoleproxy.Options{}, respond(503, `{"error": {"code": "unavailable", "message": "later"}}`), queue.CodeUnavailable, "later"},
		{"no server", purge, consoleproxy.Options{}, nil, queue.CodeUnavailable, "no response"},
		{"a lost response to a read", "GET /v1/topics", consoleproxy.Options{}, hangUp, queue.CodeUnavailable, "no response"},
		{"a lost response to a change", purge, consoleproxy.Options{}, hangUp, queue.CodeOutcomeUnknown, "may have taken effect"},
	} {
		f := newFixture(t, c.options, c.api)
		if c.api == nil {
			f.api.Close()
		}
		var got wire.ErrorAnswer
		response := f.call(c.request).Body
		err := json.Unmarshal(response.Bytes(), &got)
		if err != nil || got.Error.Code != c.code || !strings.Contains(got.Error.Message, c.message) || strings.Contains(response.String(), sessionToken) {
			t.Errorf("%s: got %s, want the code %s and %q, without the session token", c.name, response, c.code, c.message)
		}
	}
}

func TestDownloadsNeedOnlyTheirSignature(t *testing.T) {
	f := newFixture(t, consoleproxy.Options{Client: client.Options{Token: "operator"}}, func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "page.html", time.Time{}, strings.NewReader("<b>body</b>"))
	})
	const target = "/v1/objects/batches/a1?expires=9&signature=s"
	w := f.call("GET "+target, "Authorization", "", "Range", "bytes=3-6")
	if w.Code != http.StatusPartialContent || w.Body.String() != "body" || w.Header().Get("Content-Disposition") != "attachment" {
		t.Errorf("got %d %q with %v, want the range as an attachment", w.Code, w.Body, w.Header())
	}
	if r := f.forwarded()[0]; r.URL.String() != "/stage"+target || r.Header.Get("Authorization") != "" {
		t.Errorf("forwarded %s with %v, want the same URL without credentials", r.URL, r.Header)
	}
	for _, request := range []string{"PUT " + target, "GET /v1/objects/../topics", "GET /v1/objects/%2e%2e/topics"} {
		if w := f.call(request, "Authorization", ""); w.Code < http.StatusBadRequest || len(f.forwarded()) > 0 {
			t.Errorf("%s: got %d, want it refused", request, w.Code)
		}
	}
}
