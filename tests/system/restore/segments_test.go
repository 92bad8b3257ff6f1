//go:build postgres

package restore_test

import (
	"encoding/xml"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// sqsResponse has the fields of the SQS responses that the test needs.
type sqsResponse struct {
	Sent     string   `xml:"SendMessageResult>MessageId"`
	Received []string `xml:"ReceiveMessageResult>Message>MessageId"`
}

func callSQS(t *testing.T, s *process.Server, pathAndQuery string) (out sqsResponse) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL()+pathAndQuery, http.NoBody)
	must(t, err)
	resp, err := s.Pool.RoundTrip(req)
	must(t, err)
	must(t, xml.NewDecoder(resp.Body).Decode(&out))
	must(t, resp.Body.Close())
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("%s: got %s", pathAndQuery, resp.Status)
	}
	return out
}

func TestRestoreIntoPostgresReusesNoMessageID(t *testing.T) {
	const jobs = "/000000000000/jobs?Action="
	p, file := program{binary: process.Build(t)}, filepath.Join(t.TempDir(), "backup.tar")
	original := []string{"--postgres", servers.Database(t)}
	s := serve(t, p, original)
	send := func() string { return callSQS(t, s, jobs+"SendMessage&MessageBody=job").Sent }
	callSQS(t, s, "/?Action=CreateQueue&QueueName=jobs")
	kept := send()
	p.run(t, append([]string{"backup", file}, original...)...)
	lost := send()
	s.Kill()

	restored := []string{"--postgres", servers.Database(t)}
	if out := p.run(t, append([]string{"restore", file}, restored...)...); !strings.Contains(out, "1 topic continues in new segments") {
		t.Errorf("the restore printed %q", out)
	}
	s = serve(t, p, restored)
	defer s.Kill()
	want := []string{kept, send()}
	var got []string
	for range want {
		got = append(got, callSQS(t, s, jobs+"ReceiveMessage&WaitTimeSeconds=20").Received...)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) || slices.Contains(got, lost) {
		t.Errorf("received the MessageIds %q, want %q without the lost %s", got, want, lost)
	}
	fsck(t, p, restored...)
}
