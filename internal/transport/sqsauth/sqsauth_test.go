package sqsauth_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	shop     = "[shop]\naws_access_key_id = SHOP\naws_secret_access_key = hush/+=\nrights = produce\n"
	body     = `{"QueueUrl":"q"}`
	mismatch = "403 SignatureDoesNotMatch"
	unknown  = "403 InvalidClientTokenId"
	partial  = "400 IncompleteSignature"
)

var noon = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

// signed returns a request as the SDK signs it. If expires is set, the signature is in the query.
func signed(t *testing.T, secret, service, expires string, at time.Time) *http.Request {
	r := httptest.NewRequestWithContext(t.Context(), "POST", "http://queues.test:9324/000000000000/a%20b.fifo?N.10=a+b&N.1=%C3%A4~*&N.1=&E", strings.NewReader(body))
	r.Header["Odd"] = []string{"a   b", "c"}
	key, hash := aws.Credentials{AccessKeyID: "SHOP", SecretAccessKey: secret, SessionToken: "t"}, fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
	var err error
	if expires == "" {
		r.Header.Set("X-Amz-Target", "AmazonSQS.SendMessage")
		err = v4.NewSigner().SignHTTP(t.Context(), key, r, hash, service, "elasticmq", at)
	} else {
		r.URL.RawQuery += "&X-Amz-Expires=" + expires
		var address string
		address, _, err = v4.NewSigner().PresignHTTP(t.Context(), key, r, hash, service, "eu-west-1", at)
		_, r.URL.RawQuery, _ = strings.Cut(address, "?")
	}
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func describe(key *rest.Token, err error) string {
	if e, ok := errors.AsType[*sqsapi.Error](err); ok && key == nil {
		return fmt.Sprint(e.Status, " ", e.Code, " ", e.Message)
	}
	return key.Name
}

func TestVerifyAcceptsOnlyValidSignatures(t *testing.T) {
	keys, _ := sqsauth.Parse("f", shop)
	set := func(name, value string) func(*http.Request) {
		return func(r *http.Request) { r.Header.Set(name, value) }
	}
	replace := func(from, to string) func(*http.Request) {
		return func(r *http.Request) {
			r.Header.Set("Authorization", strings.ReplaceAll(r.Header.Get("Authorization"), from, to))
			r.URL.RawQuery = strings.ReplaceAll(r.URL.RawQuery, from, to)
		}
	}
	for name, c := range map[string]struct {
		expires string
		age     time.Duration
		change  func(*http.Request)
		want    string
	}{
		"a proxy's header":       {change: set("X-Forwarded-For", "x"), want: "shop"},
		"no spaces":              {change: replace(", ", ","), want: "shop"},
		"another escape":         {change: replace("%20", "+"), want: "shop"},
		"slow clock":             {age: 15 * time.Minute, want: "shop"},
		"fast clock":             {age: -15 * time.Minute, want: "shop"},
		"too slow":               {age: 901 * time.Second, want: mismatch + " Signature expired: 20261201T114459Z is now earlier than 20261201T114500Z (20261201T120000Z - 15 min.)"},
		"too fast":               {age: -901 * time.Second, want: mismatch + " Signature not yet current"},
		"header prolonged":       {age: time.Hour, change: replace("Signature=", "Expires=9000, Signature="), want: mismatch},
		"another action":         {change: set("X-Amz-Target", "AmazonSQS.DeleteQueue"), want: mismatch},
		"another query":          {change: replace("N.10", "N.11"), want: mismatch},
		"another host":           {change: func(r *http.Request) { r.Host = "other" }, want: mismatch},
		"another queue":          {change: func(r *http.Request) { r.URL.Path += "x" }, want: mismatch},
		"another day":            {change: replace("/20261201/", "/20261130/"), want: mismatch + " Date in Credential"},
		"host not signed":        {change: replace("host;", ""), want: mismatch + " 'Host'"},
		"host twice":             {change: replace("host;", "host;host;"), want: partial},
		"another key":            {change: replace("SHOP", "shop"), want: unknown},
		"not signed":             {change: set("Authorization", ""), want: "403 MissingAuthenticationToken"},
		"a token":                {change: set("Authorization", "Bearer hush/+="), want: partial},
		"secret as ID":           {change: replace("SHOP", "hush/+="), want: partial},
		"short scope":            {change: replace("/sqs", ""), want: partial},
		"no date":                {change: set("X-Amz-Date", ""), want: partial},
		"malformed query":        {change: replace("N.10", "a;b=c&N.10"), want: "404 MalformedQueryString"},
		"presigned":              {expires: "604800", age: 7 * 24 * time.Hour, want: "shop"},
		"presigned, expired":     {expires: "60", age: 61 * time.Second, want: mismatch + " Signature expired"},
		"presigned too long":     {expires: "604801", want: partial},
		"presigned, prolonged":   {expires: "60", change: replace("Expires=60", "Expires=600"), want: mismatch},
		"presigned, with action": {expires: "60", change: set("X-Amz-Target", "AmazonSQS.DeleteQueue"), want: mismatch},
	} {
		r := signed(t, "hush/+=", "sqs", c.expires, noon.Add(-c.age))
		if c.change != nil {
			c.change(r)
		}
		if got := describe(keys.Verify(r, []byte(body), noon)); !strings.HasPrefix(got, c.want) || strings.Contains(got, "hush") {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
	for _, c := range [][3]string{{"other", "sqs", body}, {"hush/+=", "execute-api", body}, {"hush/+=", "sqs", strings.ToUpper(body)}} {
		if got := describe(keys.Verify(signed(t, c[0], c[1], "", noon), []byte(c[2]), noon)); !strings.HasPrefix(got, mismatch) {
			t.Errorf("%q: got %s, want %s", c, got, mismatch)
		}
	}
}

func TestParseReadsKeysAndReportsErrorsWithoutSecrets(t *testing.T) {
	keys, err := sqsauth.Parse("f", "\ufeff# ours\r\n"+shop+"\r\n [ b ]\r\nAWS_ACCESS_KEY_ID=B\r\naws_secret_access_key=s\r\nrights=Produce, consume, admin\r\nprefixes = a- b-\r\nmax_topics = 3"+
		"\nfunctions = f, g\nwebhooks = https://hook.invalid\nsend = emails, c-*\nMonitor = *")
	const want = "{b s [produce consume admin] [a- b-] [{[send] [c-] [emails]} {[monitor] [] []}] {[] [f g] [https://hook.invalid]} 3 true}"
	if err != nil || len(keys) != 2 || fmt.Sprint(*keys["B"]) != want {
		t.Fatalf("got key %v and error %v, want two keys with B as written", keys["B"], err)
	}
	for _, c := range [][2]string{
		{"# none", "f: has no keys"},
		{`[{"secret":"hush"}]`, "f:1: a key begins"},
		{"\xff\xfe[\x00", "f:1: save the file as UTF-8"},
		{shop + "hush/+=", "f:5: must be NAME = VALUE"},
		{shop + "prefixes = ,", "f:5: prefixes has no value"},
		{shop + "prefixes = shop*", "f:1: shop: prefixes"},
		{shop + "consume = hush*x", "f:5: consume: must list names"},
		{shop + "consume = a, *", "f:5: consume: must list names"},
		{shop + "metrics = a", `f:5: metrics: must be "*"`},
		{shop + "produce = a", "f:1: shop: rights: already allows produce on all topics"},
		{strings.TrimSuffix(shop, "rights = produce\n") + "prefixes = a\nsend = b", "f:1: shop: rights"},
		{shop + "max_topics = 0", "f:1: shop: max_topics must be"},
		{shop + "max_topics = hush", "f:1: shop: max_topics must be"},
		{shop + "rights = admin", "f:5: rights is set twice"},
		{shop + shop, "f:5: shop: has the same aws_access_key_id"},
		{shop + "[b]\naws_access_key_id = B", "f:5: b: needs"},
		{"[b]\naws_secret_access_key = 'hush'", "f:2: aws_secret_access_key must be one word"},
		{strings.TrimSuffix(shop, "rights = produce\n"), "f:1: shop: rights"},
	} {
		if _, err := sqsauth.Parse("f", c[0]); err == nil || !strings.HasPrefix(err.Error(), c[1]) || strings.Contains(err.Error(), "hush") {
			t.Errorf("%q: got %v, want %s", c[0], err, c[1])
		}
	}
}

func TestRotatingReloadsKeys(t *testing.T) {
	now, loads := noon, 0
	var stored string
	k := &sqsauth.Rotating{Clock: func() time.Time { return now }, Logger: slog.New(slog.DiscardHandler), Load: func(context.Context) (string, error) {
		loads++
		if kind, fails := map[string]queue.Kind{"unavailable": queue.KindUnavailable, "deleted": queue.KindDenied}[stored]; fails {
			return "", &queue.Error{Kind: kind}
		}
		return strings.Replace(shop, "hush/+=", stored, 1), nil
	}}
	for i, step := range []struct {
		seconds            time.Duration
		stored, used, want string
		loads              int
	}{
		{0, "unavailable", "one", "503", 1},
		{5, "one", "one", "shop", 2},
		{4, "two", "two", mismatch, 2},
		{1, "two", "two", "shop", 3},
		{59, "three", "two", "shop", 3},
		{1, "three", "two", mismatch, 4},
		{899, "unavailable", "three", "shop", 5},
		{1, "unavailable", "three", "503", 5},
		{5, "three", "three", "shop", 6},
		{60, "deleted", "three", unknown, 7},
		{5, "three", "three", "shop", 8},
		{60, "not valid", "three", unknown, 9},
	} {
		now, stored = now.Add(step.seconds*time.Second), step.stored
		if got := describe(k.Authenticate(signed(t, step.used, "sqs", "", now), []byte(body))); !strings.HasPrefix(got, step.want) || loads != step.loads {
			t.Errorf("step %d: got %s after %d loads, want %+v", i, got, loads, step)
		}
	}
}

func TestSecretWithoutKeysIsKnownToHaveNone(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	k := sqsauth.Rotating{
		Load:  func(context.Context) (string, error) { return "# all removed", nil },
		Clock: func() time.Time { return now }, Logger: slog.New(slog.DiscardHandler),
	}
	if keys, err := k.Since(t.Context(), now.Add(-time.Hour)); err != nil || len(keys) != 0 {
		t.Errorf("got the keys %v and %v, want none and no error", keys, err)
	}
}
