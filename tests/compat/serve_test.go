package compat

import (
	"context"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/local"
)

// TestServe starts the server as it is, at the time of now, on the data folders of earlier versions: it has every message
// that neither expires nor gets too old, and the metrics that dashboards were made for.
func TestServe(t *testing.T) {
	folders, err := filepath.Glob("testdata/stored/*/folder.txt")
	must(t, err)
	var names []string
	for _, folder := range folders {
		dir, _ := restore(t, read(t, folder))
		// The proxy passes on the Host of httptest's requests.
		s, err := local.Start(t.Context(), local.Options{Dir: dir, Listen: "127.0.0.1:0", Hosts: []string{"example.com"}})
		must(t, err)
		address, err := url.Parse(s.URL())
		must(t, err)
		n := &node{Handler: httputil.NewSingleHostReverseProxy(address)}
		found, aged := 0, ""
		for _, c := range readTranscript(t, strings.TrimSuffix(folder, ".txt")+".jsonl").Calls {
			m, _ := c.Answer.(map[string]any)
			config, _ := m["config"].(map[string]any)
			if retention, _ := config["retention"].(map[string]any); retention["age"] != nil && retention["age"] != 0.0 {
				aged = c.Do + "/" // its messages are too old by now
			}
			if aged != "" && strings.HasPrefix(c.Do, aged) || m["id"] == nil || m["expires_at"] != nil || !strings.Contains(c.Do, "/messages/") {
				continue
			}
			found++
			if d := diff("answer", c.Answer, normalize(n.do(t, c).Answer)); len(d) > 0 {
				t.Errorf("%s: %s", c.Do, d)
			}
		}
		if found == 0 {
			t.Errorf("%s has no message that does not expire", folder)
		}
		n.drain(t, "/v1/topics/log/subscriptions/read")
		w := httptest.NewRecorder()
		n.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
		for line := range strings.Lines(w.Body.String()) {
			name, _, _ := strings.Cut(regexp.MustCompile(`="[^"]*"`).ReplaceAllString(line, ""), " ")
			if strings.HasPrefix(name, "spillway_") {
				names = append(names, name)
			}
		}
		must(t, s.Close(context.Background()))
	}
	slices.Sort(names)
	names = slices.Compact(names)
	const file = "testdata/metrics.txt"
	if *update {
		write(t, file, []byte(strings.Join(names, "\n")+"\n"))
	}
	for name := range strings.Lines(string(read(t, file))) {
		if !slices.Contains(names, strings.TrimSpace(name)) {
			t.Errorf("a dashboard may need %s", name)
		}
	}
}
