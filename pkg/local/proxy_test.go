package local_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
)

func TestUploadURLsBehindAProxy(t *testing.T) {
	elsewhere := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	for name, c := range map[string]struct {
		options local.Options
		want    string
	}{
		"a trusted proxy":    {want: "https://queue.test"},
		"an untrusted proxy": {local.Options{TrustedProxies: elsewhere}, "http://queue.test"},
		"a public URL":       {local.Options{TrustedProxies: elsewhere, PublicURL: "https://example.com/mq/"}, "https://example.com/mq"},
	} {
		t.Run(name, func(t *testing.T) {
			c.options.Dir, c.options.Listen = t.TempDir(), "127.0.0.1:0"
			s, err := local.Start(t.Context(), c.options)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = s.Close(context.Background()) }()
			proxy := func(method, path, body string, out any) {
				r, err := http.NewRequest(method, s.URL()+path, strings.NewReader(body))
				if err != nil {
					t.Fatal(err)
				}
				r.Host, r.Header = "queue.test", http.Header{"X-Forwarded-Proto": {"https"}, "Content-Type": {"application/json"}}
				resp, err := http.DefaultClient.Do(r)
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = resp.Body.Close() }()
				if err := json.NewDecoder(resp.Body).Decode(out); err != nil || resp.StatusCode/100 != 2 {
					t.Fatalf("%s %s: status %d, error %v", method, path, resp.StatusCode, err)
				}
			}
			var got wire.UploadsAnswer
			proxy("PUT", "/v1/topics/t", `{}`, new(wire.Topic))
			proxy("POST", "/v1/topics/t/uploads", `{"objects":[{"size":1}]}`, &got)
			if url := got.Uploads[0].URL; !strings.HasPrefix(url, c.want+"/v1/objects/") {
				t.Errorf("got %s, want a URL below %s", url, c.want)
			}
		})
	}
}
