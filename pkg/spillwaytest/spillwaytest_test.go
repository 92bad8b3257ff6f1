package spillwaytest_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

func TestStart(t *testing.T) {
	var s *spillwaytest.Server
	t.Run("a test", func(t *testing.T) {
		s = spillwaytest.Start(t, "orders/billing", "orders/audit", "other")
		if _, err := s.Client.Produce(t.Context(), "orders", []client.Message{{Body: []byte("hello")}}, client.Guard{}); err != nil {
			t.Fatal(err)
		}
		for want, s := range []*spillwaytest.Server{spillwaytest.Start(t, "orders/audit"), s} {
			if got, err := s.Client.Claim(t.Context(), "orders", "audit", client.ClaimOptions{}); err != nil || len(got) != want {
				t.Errorf("%d messages, want %d: %v", len(got), want, err)
			}
		}
	})
	if resp, err := http.Get(s.URL + "/v1/topics/other"); err == nil && resp.StatusCode == http.StatusOK {
		t.Error("the server outlives its test")
	}
}

func TestSQS(t *testing.T) {
	s := spillwaytest.Start(t, "jobs/sqs")
	const purge = "/000000000000/jobs?Action=PurgeQueue"
	var last []byte
	for _, path := range []string{purge, purge, "/metrics"} {
		resp, err := http.Get(s.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		last, _ = io.ReadAll(resp.Body)
	}
	if want := `route="sqs:PurgeQueue",status="200"} 2`; !strings.Contains(string(last), want) {
		t.Errorf("want %s in the metrics, got %s", want, last)
	}
}

// An import of net/http/pprof, here or in pkg/local, would publish the profiles of every program that serves the default mux.
func TestDefaultMuxHasNoProfiles(t *testing.T) {
	if _, pattern := http.DefaultServeMux.Handler(httptest.NewRequest(http.MethodGet, "/debug/pprof/", http.NoBody)); pattern != "" {
		t.Errorf("%s is registered", pattern)
	}
}

func TestSlowSubscriberDoesNotDelayPublishInTestMode(t *testing.T) {
	s := spillwaytest.StartInTestMode(t, "jobs/sqs")
	get := func(url string) string {
		t.Helper()
		resp, err := http.Get(url)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		if warning := resp.Header.Get("Spillway-Warning"); resp.StatusCode != http.StatusOK || warning != "" {
			t.Fatalf("%s: %s %s", url, body, warning)
		}
		return string(body)
	}
	type envelope struct{ Type, SubscribeURL string }
	received := make(chan envelope, 2)
	subscriber := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var e envelope
		_ = json.NewDecoder(r.Body).Decode(&e)
		received <- e
		if e.Type == "Notification" {
			<-t.Context().Done()
		}
	}))
	t.Cleanup(subscriber.Close)
	api := s.URL + "/?TopicArn=arn:aws:sns:us-east-1:000000000000:events&Action="
	get(api + "CreateTopic&Name=events")
	get(api + "Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:jobs")
	get(api + "Subscribe&Protocol=http&Endpoint=" + subscriber.URL)
	get((<-received).SubscribeURL)
	get(api + "Publish&Message=hello") // a publish that has waited in vain has a warning
	if got := get(s.URL + "/?Action=ReceiveMessage&QueueUrl=jobs"); !strings.Contains(got, "hello") {
		t.Errorf("a short poll after Publish got %s", got)
	}
	<-received
}
