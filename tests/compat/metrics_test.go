package compat

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestMetrics uses a server, and compares the names, types and labels of its metrics with the baseline. TestNames covers
// the metrics that appear only after the compactor has run.
func TestMetrics(t *testing.T) {
	t.Parallel()
	webhook := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(webhook.Close)
	var options local.Options
	options.Triggers.Allow = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}
	server := startServer(t, options)

	topic := server.URL() + "/v1/topics/orders"
	send(t, http.MethodPut, topic, "")
	send(t, http.MethodPut, topic+"/subscriptions/hook", "")
	send(t, http.MethodPut, topic+"/subscriptions/hook/trigger",
		fmt.Sprintf(`{"webhook":{"url":%q,"secret":"whsec_testtesttesttesttesttesttesttest"}}`, webhook.URL))
	send(t, http.MethodPost, topic+"/messages", `{"messages":[{"body":"one"}]}`)
	send(t, http.MethodGet, server.URL()+"/metrics", "") // a scrape appears only in the next one

	// The trigger and the leader's jobs run in the background, so their metrics appear a little later.
	b := load(t, "metrics.txt")
	var series []string
	if *update {
		time.Sleep(30 * time.Second) // no baseline says which new metrics to wait for
	}
	wait.Until(func() bool {
		series = describeMetrics(send(t, http.MethodGet, server.URL()+"/metrics", ""))
		return *update || b.Verify(b.Missing(series)) == nil
	})
	checkBaseline(t, b.Name, series)
}

// describeMetrics lists the types of Spillway's own metrics, their series without values, and the values of the labels
// that dashboards filter by.
func describeMetrics(exposition []byte) (lines []string) {
	labelValue := regexp.MustCompile(`="[^"]*"`)
	// Which other store operations occur depends on the timing of the background tasks.
	enumeratedLabel := regexp.MustCompile(`\b(action|direction|failed|route)="[^"]*"|operation="(append|take|settle|transact|put [^"]+)"`)
	for _, line := range splitLines(exposition) {
		if declaration, ok := strings.CutPrefix(line, "# TYPE spillway_"); ok {
			lines = append(lines, "spillway_"+strings.Replace(declaration, " ", " is a ", 1))
		} else if strings.HasPrefix(line, "spillway_") {
			name, _, _ := strings.Cut(labelValue.ReplaceAllString(line, ""), " ")
			lines = append(append(lines, name), enumeratedLabel.FindAllString(line, -1)...)
		}
	}
	return lines
}

// startServer starts a server on an empty data folder, and stops it when the test ends.
func startServer(t *testing.T, options local.Options) *local.Server {
	t.Helper()
	options.Dir, options.Listen = t.TempDir(), "127.0.0.1:0"
	server, err := local.Start(t.Context(), options)
	must(t, err)
	t.Cleanup(func() { must(t, server.Close(context.Background())) })
	return server
}

// send sends a request that must succeed, and returns the body of the response. headers alternates names and values.
func send(t *testing.T, method, url, body string, headers ...string) []byte {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	must(t, err)
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	data, err := io.ReadAll(response.Body)
	must(t, err)
	must(t, response.Body.Close())
	if response.StatusCode >= http.StatusMultipleChoices {
		t.Fatalf("%s %s %q: got status %d, want 2xx: %s", method, url, headers, response.StatusCode, data)
	}
	return data
}
